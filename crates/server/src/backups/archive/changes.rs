//! Writes, stores and lists change files.
//!
//! | after the step | a crash leaves | then |
//! |---|---|---|
//! | create [`PENDING_FILE`] | an empty file | the next upload removes it |
//! | unlink it, and write the changes | nothing | the next leader writes them again |
//! | in a folder: copy it to `NAME.partial`, sync | a partial file | it expires like a whole one |
//! | rename it and sync the folder, or upload it | a whole file | the next leader continues it |

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use jeton_core::ids::{ClusterId, UnixMs};
use jeton_raft::Node;
use jeton_storage::disk::{Disk as _, DiskFile, RealDisk, remove_if_exists};

use super::{BackupStorage, NO_TRANSFER, create_private_dir};
use crate::backups::keys::BackupKeys;
use crate::backups::offline::{ChangeKey, ChangeSpan, WrittenChanges};
use crate::backups::{BackupError, to_backup_error};

/// The name that a new change file has in the data directory, until it is unlinked.
const PENDING_FILE: &str = "backup-changes.tmp";

/// A change file on the node's disk. Dropping it frees its space.
pub(in crate::backups) struct PendingChanges {
    pub(in crate::backups) written: WrittenChanges,
    pub(in crate::backups) bytes: u64,
    file: Arc<dyn DiskFile>,
}

impl BackupStorage {
    pub(in crate::backups) async fn list_changes(
        &self,
        cluster: ClusterId,
    ) -> Result<BTreeSet<ChangeSpan>, BackupError> {
        let names = self.list_change_folder(cluster).await?;
        Ok(names.iter().filter_map(|name| ChangeSpan::parse(name)).collect())
    }

    /// Lists at least the change files that end at `index_min` or later, each with its size.
    pub(in crate::backups) async fn list_change_sizes(
        &self,
        cluster: ClusterId,
        index_min: Option<u64>,
    ) -> Result<Vec<(ChangeSpan, u64)>, BackupError> {
        let folder = ChangeSpan::folder(cluster);
        let after = index_min.map(|index| format!("{folder}{index:020}"));
        let files = self.place.list(&self.step_runner, &folder, after.as_deref()).await?;
        let spans =
            files.iter().filter_map(|file| Some((ChangeSpan::parse(&file.name)?, file.bytes)));
        Ok(spans.collect())
    }

    /// Lists all files in a cluster's folder of change files. The names begin with that folder.
    pub(in crate::backups) async fn list_change_folder(
        &self,
        cluster: ClusterId,
    ) -> Result<Vec<String>, BackupError> {
        let files = self.list_files(&ChangeSpan::folder(cluster)).await?;
        Ok(files.into_iter().map(|file| file.name).collect())
    }

    /// Returns whether a stored change file is encrypted as new ones are.
    pub(in crate::backups) async fn has_current_key(
        &self,
        span: ChangeSpan,
        keys: &BackupKeys,
    ) -> Result<bool, BackupError> {
        let name = span.to_string();
        let header = self.fetch_header(&name).await?;
        let keys = keys.clone();
        let check =
            move || keys.find_key(&header).is_ok_and(|key| key == keys.current_passphrase());
        self.step_runner.run_file_io(Path::new(&name), NO_TRANSFER, check).await
    }

    /// Derives the key for new change files. Returns `None` if backups are not encrypted.
    pub(in crate::backups) async fn derive_change_key(
        &self,
        keys: &BackupKeys,
    ) -> Result<Option<Arc<ChangeKey>>, BackupError> {
        let keys = keys.clone();
        let derive = move || keys.current_secret().map(|secret| secret.change_key()).transpose();
        let key = self.step_runner.run_file_io(&self.data_dir, NO_TRANSFER, derive).await?;
        Ok(key.map_err(to_backup_error)?.map(Arc::new))
    }

    /// Writes the changes between the log index `from` and the last checkpoint. Returns `None` if
    /// the node no longer has them.
    pub(in crate::backups) async fn write_changes(
        &self,
        node: &Node,
        from: u64,
        complete_until: UnixMs,
        key: Option<Arc<ChangeKey>>,
    ) -> Result<Option<PendingChanges>, BackupError> {
        self.check_free_space(node.needed_space(), &self.data_dir, 0).await?;
        let file = self.run_on_path(&self.data_dir.join(PENDING_FILE), create_unlinked).await?;
        let written = node.write_changes(from, complete_until, key, Arc::clone(&file)).await;
        let Some(written) = written.map_err(to_backup_error)? else { return Ok(None) };
        let bytes = file.len().map_err(to_backup_error)?;
        Ok(Some(PendingChanges { written, bytes, file }))
    }

    /// Stores a change file durably. May be repeated after a failure.
    pub(in crate::backups) async fn add_changes(
        &self,
        node: &Node,
        pending: &PendingChanges,
    ) -> Result<(), BackupError> {
        if let Some(folder) = self.place.local_dir() {
            self.run_on_path(folder, create_private_dir).await?;
            self.check_free_space(node.needed_space(), folder, pending.bytes).await?;
        }
        let name = pending.written.span.to_string();
        Ok(self.place.put(&self.step_runner, &name, Arc::clone(&pending.file)).await?)
    }
}

fn create_unlinked(path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    remove_if_exists(&RealDisk, path)?;
    let file = RealDisk.create_new(path)?;
    RealDisk.remove(path)?;
    Ok(file)
}
