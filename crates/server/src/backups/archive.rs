//! Writes, reads and deletes the backups at a [`Place`]. Each step has a deadline, and leaves
//! enough disk space for the node's log and base files (the snapshots of its state).
//!
//! What a crash leaves behind depends on when it happens:
//!
//! - During a backup into a folder, `NAME.partial` stays in that folder. A later backup removes it
//!   after a day.
//! - During an upload, a download or a trial restore, [`SCRATCH_DIR`] stays in the data directory.
//!   The next start removes it. A bucket lists an object only once it is complete, but keeps the
//!   parts of an unfinished upload until a lifecycle rule deletes them.
//! - Right after an upload, the backup is unverified. The next leader verifies it before relying on
//!   it.

mod changes;
mod clusters;
pub(super) mod merge;
mod settings;
mod setup;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use jeton_core::backup::DEFAULT_PROOF_LIFETIME;
use jeton_core::ids::{ClusterId, DurationMs};
use jeton_raft::Node;
use jeton_server_base::calls::local_state::catch_up;
use jeton_storage::background;
use jeton_storage::disk::{Disk as _, RealDisk, check_free_space};
use jeton_storage::encrypted_backup::HEADER_BYTES;
use jeton_storage::log::LogOptions;
use jeton_tls::waiting::run_detached;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::info;

use super::inventory::{BackupCheckResult, BackupVersions};
use super::keys::BackupKeys;
use super::name::BackupName;
use super::offline::{self, BackupDownload, OfflineError, RestoreOptions, VerifiedBackup};
use super::place::folder::{PARTIAL_SUFFIX, create_private_dir};
use super::place::{Download, Place, PlaceError, StoredFile};
use super::steps::{BACKUP_THREAD_NAME, NO_TRANSFER, StepRunner};
use super::{BackupError, to_backup_error};

pub(super) use changes::PendingChanges;
pub use setup::NewestFiles;

/// Timeout for the read barrier before a backup.
const READ_BARRIER_TIMEOUT: Duration = Duration::from_secs(10);
/// The directory reserved for uploads, downloads and trial restores.
const SCRATCH_DIR: &str = "backup-scratch.tmp";
/// Disk space for a trial restore, as a multiple of the backup size. It covers a base file and a
/// checkpoint.
const TRIAL_SPACE_FACTOR: u64 = 3;

/// The chunks of a file, in order. An error ends the stream.
type ChunkReceiver = mpsc::Receiver<io::Result<Bytes>>;

/// Provides access to the backups that are stored in a folder or a bucket.
#[derive(Clone)]
pub(crate) struct BackupStorage {
    place: Arc<dyn Place>,
    data_dir: PathBuf,
    scratch_dir: PathBuf,
    pub(super) step_runner: StepRunner,
}

impl BackupStorage {
    pub(super) fn new(place: Arc<dyn Place>, data_dir: &Path, step_runner: StepRunner) -> Self {
        Self {
            place,
            data_dir: data_dir.to_owned(),
            scratch_dir: data_dir.join(SCRATCH_DIR),
            step_runner,
        }
    }

    pub(super) fn set_place(&mut self, place: Arc<dyn Place>) {
        self.place = place;
    }

    /// Lists the files whose names start with `prefix`, which may begin with a folder.
    async fn list_files(&self, prefix: &str) -> Result<Vec<StoredFile>, PlaceError> {
        self.place.list(&self.step_runner, prefix, None).await
    }

    pub(super) async fn list(&self, cluster: ClusterId) -> Result<BackupVersions, PlaceError> {
        let mut backups = BackupVersions::new();
        for file in self.list_files(&BackupName::prefix(cluster)).await? {
            if let Some(name) = BackupName::parse(&file.name)
                && name.cluster == cluster
            {
                backups.insert(name, file.version);
            }
        }
        Ok(backups)
    }

    pub(super) async fn remove(&self, name: impl Display) -> Result<(), BackupError> {
        let name = name.to_string();
        Ok(self.place.remove(&self.step_runner, &name).await?)
    }

    /// Returns whether the place is a folder on the data directory's file system.
    pub(super) async fn is_on_data_disk(&self) -> Result<bool, BackupError> {
        let Some(folder) = self.place.local_dir() else { return Ok(false) };
        let data_dir = self.data_dir.clone();
        self.run_on_path(folder, move |folder| {
            // The first backup creates the folder.
            let existing = folder.ancestors().find(|dir| dir.exists()).unwrap_or(folder);
            is_same_device(existing, &data_dir)
        })
        .await
    }

    /// Makes a backup, stores it, and reads it back.
    pub(super) async fn add(
        &self,
        node: &Node,
        name: BackupName,
        keys: &BackupKeys,
    ) -> Result<BackupCheckResult, BackupError> {
        let (created, check_result) = match self.place.local_dir() {
            Some(folder) => {
                // `create_backup` verifies the file in its final location, so no second read is
                // needed.
                let created_backup = self.create_backup(node, folder, name, keys).await?;
                let check_result = BackupCheckResult::Intact {
                    checked_at: Instant::now(),
                    with_current_key: true,
                    index: created_backup.index,
                };
                (created_backup, check_result)
            }
            None => {
                let upload = async {
                    let created_backup =
                        self.create_backup(node, &self.scratch_dir, name, keys).await?;
                    let name = name.to_string();
                    let path = self.scratch_dir.join(&name);
                    let file = self.run_on_path(&path, |path| RealDisk.open_to_read(path)).await?;
                    self.place.put(&self.step_runner, &name, file).await?;
                    Ok(created_backup)
                };
                let created_backup = self.with_scratch(upload).await?;

                // Download the backup again, to check that the bucket returns what was uploaded.
                let made_at = created_backup.header.made_at;
                let matches_upload =
                    move |backup: &VerifiedBackup| backup.header.made_at == made_at;
                (created_backup, self.verify(node, name, keys, matches_upload).await?)
            }
        };

        if check_result.opens_with_current_key() {
            let key = created.key.map(tracing::field::display);
            info!(%name, bytes = created.bytes, key, "made a backup");
        }
        Ok(check_result)
    }

    /// Reads and verifies a whole stored backup.
    pub(super) async fn read_back(
        &self,
        node: &Node,
        name: BackupName,
        keys: &BackupKeys,
    ) -> Result<BackupCheckResult, BackupError> {
        let matches_name = move |backup: &VerifiedBackup| name.matches(backup);
        self.verify(node, name, keys, matches_name).await
    }

    /// Checks that this node has a backup's key, reading only the header.
    pub(super) async fn check_key(
        &self,
        name: BackupName,
        keys: &BackupKeys,
    ) -> Result<BackupCheckResult, BackupError> {
        let name = name.to_string();
        let keys = keys.clone();
        let header = self.fetch_header(&name).await?;

        let check = move || match keys.find_key(&header) {
            Ok(_) => BackupCheckResult::HasKey,
            Err(check_result) => check_result,
        };
        self.step_runner.run_file_io(Path::new(&name), NO_TRANSFER, check).await
    }

    /// Reads enough of a stored file to find its key.
    async fn fetch_header(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        let mut chunks = self.place.get(&self.step_runner, name).await?.chunks;
        let read = async {
            let mut header = Vec::new();
            while header.len() < HEADER_BYTES
                && let Some(chunk) = chunks.next().await
            {
                header.extend_from_slice(&chunk?);
            }
            Ok(header)
        };
        self.step_runner.run(name, NO_TRANSFER, read).await
    }

    /// Restores a backup into the scratch directory as an operator would, then deletes the restored
    /// data.
    pub(super) async fn run_trial_restore(
        &self,
        node: &Node,
        name: BackupName,
        keys: &BackupKeys,
    ) -> Result<(), BackupError> {
        // The restored node is never started, so its addresses don't matter.
        let restore_options = RestoreOptions {
            data_dir: self.scratch_dir.join("trial"),
            peer_addr: "localhost:7402".to_owned(),
            client_addr: "localhost:7401".to_owned(),
            keep: BTreeSet::new(),
            keep_logins_as_of: None,
            ends_credentials: false,
            proof_lifetime: DEFAULT_PROOF_LIFETIME,
            encryption_keys: keys.node_keys.clone(),
        };

        let test_restore = async {
            let (file, bytes) = self.fetch(node.needed_space(), name).await?;
            let log_bytes = 2 * LogOptions::default().segment_bytes;
            self.check_free_space(
                node.needed_space(),
                &self.scratch_dir,
                TRIAL_SPACE_FACTOR * bytes + log_bytes,
            )
            .await?;

            let source = file.clone();
            let keys = keys.clone();
            let restore = move || {
                background::lower_priority();
                offline::restore(&source, keys.current_passphrase(), &restore_options)
                    .map_err(to_backup_error)
            };
            self.step_runner.run_file_io(&file, TRIAL_SPACE_FACTOR * bytes, restore).await?
        };

        let restore_result = self.with_scratch(test_restore).await?;
        info!(%name, rows = restore_result.backup.survey.rows, "restored a backup as a trial");
        Ok(())
    }

    /// Writes a backup into a directory, and verifies it.
    async fn create_backup(
        &self,
        node: &Node,
        dir: &Path,
        name: BackupName,
        keys: &BackupKeys,
    ) -> Result<VerifiedBackup, BackupError> {
        self.run_on_path(dir, move |dir| prepare_dir(dir, name)).await?;
        wait_for_acknowledged_writes(node).await?;

        // If no backup passphrase is configured, have the node encrypt the backup with its own disk
        // encryption key, if it has one.
        let uses_node_key = keys.passphrase.candidate_passphrases().next().is_none();
        let backup = node.backup(uses_node_key).await.map_err(to_backup_error)?;
        let file = dir.join(name.to_string());
        let bytes = backup.bytes;
        self.check_free_space(node.needed_space(), dir, bytes).await?;

        let chunks = backup.stream().map_err(to_backup_error)?;
        let target = file.clone();
        let keys = keys.clone();
        let write = move || {
            let result = write_backup_file(chunks, &target, keys);
            if result.is_err() {
                // Delete the incomplete backup file. No retry would overwrite it, because each
                // attempt uses a new name.
                let _ = RealDisk.remove(&target.with_added_extension("partial"));
            }
            result
        };
        self.step_runner.run_file_io(&file, bytes, write).await?
    }

    /// Fetches and verifies a backup. `is_expected` checks that the content belongs to `name`.
    async fn verify(
        &self,
        node: &Node,
        name: BackupName,
        keys: &BackupKeys,
        is_expected: impl Fn(&VerifiedBackup) -> bool + Send + 'static,
    ) -> Result<BackupCheckResult, BackupError> {
        self.with_scratch(async {
            let (file, bytes) = self.fetch(node.needed_space(), name).await?;
            let header = self.run_on_path(&file, read_header).await?;
            let source = file.clone();
            let keys = keys.clone();
            self.step_runner
                .run_file_io(&file, bytes, move || keys.verify(&source, &header, is_expected))
                .await?
        })
        .await
    }

    /// Returns the local path and size of a backup or change file, downloading it if necessary.
    async fn fetch(
        &self,
        node_reserve_bytes: u64,
        name: impl Display,
    ) -> Result<(PathBuf, u64), BackupError> {
        let name = name.to_string();
        if let Some(folder) = self.place.local_dir() {
            let file = folder.join(name);
            let bytes = self.run_on_path(&file, |file| RealDisk.open_to_read(file)?.len()).await?;
            return Ok((file, bytes));
        }

        let Download { bytes, chunks: mut download } =
            self.place.get(&self.step_runner, &name).await?;
        self.check_free_space(node_reserve_bytes, &self.scratch_dir, bytes).await?;

        // This task receives the chunks, and a separate thread writes them to the file.
        let file = self.scratch_dir.join(name.replace('/', "-"));
        let (sender, chunks) = mpsc::channel(4);
        let receive = async move {
            while let Some(chunk) = download.next().await {
                if sender.send(chunk).await.is_err() {
                    break;
                }
            }
        };
        let target = file.clone();
        let save = run_detached(BACKUP_THREAD_NAME, move || save_download(chunks, &target, bytes));
        // Run both together. The result of `save` also reports download errors, which reach it
        // through the channel.
        let transfer = async {
            let ((), saved) = tokio::join!(receive, save);
            saved?
        };
        self.step_runner.run_bucket_io(bytes, transfer).await?;
        Ok((file, bytes))
    }

    /// Gives `work` an empty scratch directory, and removes it afterwards.
    async fn with_scratch<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        self.run_on_path(&self.data_dir, remove_scratch).await?;
        self.run_on_path(&self.scratch_dir, |dir| RealDisk.create_dir_all(dir)).await?;
        let result = work.await;
        self.run_on_path(&self.data_dir, remove_scratch).await?;
        result
    }

    async fn check_free_space(
        &self,
        node_reserve_bytes: u64,
        dir: &Path,
        bytes: u64,
    ) -> Result<(), BackupError> {
        let data_dir = self.data_dir.clone();
        self.run_on_path(dir, move |dir| {
            check_space_with_reserve(dir, bytes, &data_dir, node_reserve_bytes)
        })
        .await
    }

    /// Runs a short blocking operation on `path`. Errors include the path.
    async fn run_on_path<T: Send + 'static>(
        &self,
        path: &Path,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let owned_path = path.to_owned();
        let result =
            self.step_runner.run_file_io(path, NO_TRANSFER, move || work(&owned_path)).await?;
        result.map_err(|error| format!("{}: {}", path.display(), to_backup_error(error)))
    }
}

/// Waits for a read barrier, after which the node has applied every acknowledged write.
pub(super) async fn wait_for_acknowledged_writes(node: &Node) -> Result<(), BackupError> {
    let caught_up = catch_up(node, Instant::now() + READ_BARRIER_TIMEOUT).await;
    caught_up.map(drop).map_err(|failure| failure.message.into_owned())
}

pub(super) fn remove_scratch(data_dir: &Path) -> io::Result<()> {
    match RealDisk.remove_dir_all(&data_dir.join(SCRATCH_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| io::Error::other(format!("{SCRATCH_DIR}: {error}"))),
    }
}

fn is_same_device(first: &Path, second: &Path) -> io::Result<bool> {
    Ok(first.metadata()?.dev() == second.metadata()?.dev())
}

/// Checks that `dir` has space for `bytes`. If the data directory is on the same file system,
/// another `node_reserve_bytes` must remain free for it.
fn check_space_with_reserve(
    dir: &Path,
    bytes: u64,
    data_dir: &Path,
    node_reserve_bytes: u64,
) -> io::Result<()> {
    let is_same_device = is_same_device(dir, data_dir)?;
    let location_hint = if is_same_device { " beside the node's log" } else { "" };
    let reserved_bytes = if is_same_device { node_reserve_bytes } else { 0 };
    check_free_space(&RealDisk, dir, bytes.saturating_add(reserved_bytes))
        .map_err(|error| io::Error::other(format!("no space for a backup{location_hint}: {error}")))
}

/// Creates the directory for a new backup, and removes old partial files of earlier attempts.
fn prepare_dir(dir: &Path, new: BackupName) -> io::Result<()> {
    create_private_dir(dir)?;

    let day = DurationMs::from_secs(24 * 3600);
    for partial in RealDisk.list(dir)? {
        let name = partial.strip_suffix(PARTIAL_SUFFIX).and_then(BackupName::parse);
        // Keep partial files for a day, because a former leader may still be writing one.
        if let Some(old) = name
            && old.cluster == new.cluster
            && new.started_at.since(old.started_at) > day
        {
            RealDisk.remove(&dir.join(partial))?;
        }
    }
    Ok(())
}

/// Writes a backup's chunks to `target`, encrypted with the passphrase if there is one, and
/// verifies the file.
fn write_backup_file(
    mut chunks: ChunkReceiver,
    target: &Path,
    keys: BackupKeys,
) -> Result<VerifiedBackup, BackupError> {
    let mut incoming =
        BackupDownload::create(target, keys.passphrase.typed()).map_err(to_backup_error)?;
    while let Some(chunk) = chunks.blocking_recv() {
        let chunk = chunk.map_err(|error| format!("can't read the state: {error}"))?;
        incoming.write(&chunk).map_err(to_backup_error)?;
    }

    incoming.finish(&keys.node_keys).map_err(|error| {
        if matches!(error, OfflineError::Encrypted { .. }) || error.is_wrong_passphrase() {
            return format!("{} doesn't open with this node's keys", target.display());
        }
        to_backup_error(error)
    })
}

/// Saves a download to a file. Fails if the download is longer than `expected_bytes`.
fn save_download(mut chunks: ChunkReceiver, target: &Path, expected_bytes: u64) -> io::Result<()> {
    let file = RealDisk.create_new(target)?;
    let mut offset = 0;
    while let Some(chunk) = chunks.blocking_recv().transpose()? {
        if offset + chunk.len() as u64 > expected_bytes {
            return Err(io::Error::other("the storage sent more bytes than the backup's size"));
        }
        file.write_at(&chunk, offset)?;
        offset += chunk.len() as u64;
    }
    Ok(())
}

fn read_header(file: &Path) -> io::Result<Vec<u8>> {
    let file = RealDisk.open_to_read(file)?;
    let mut header = vec![0; file.len()?.min(HEADER_BYTES as u64) as usize];
    file.read_exact_at(&mut header, 0)?;
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_on_the_data_disk_leaves_free_space_for_the_log() {
        let dir = &std::env::temp_dir();
        check_space_with_reserve(dir, 1, dir, 1).unwrap();

        // With `/dev` as the data directory, the backup goes to a different file system, so it need
        // not leave any space for the node's log.
        check_space_with_reserve(dir, 1, Path::new("/dev"), u64::MAX).unwrap();

        let error = check_space_with_reserve(dir, 1, dir, u64::MAX).unwrap_err();
        assert!(error.to_string().contains("a backup beside the node's log"), "{error}");
    }
}
