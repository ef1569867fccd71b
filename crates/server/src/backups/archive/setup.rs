//! Access to stored backups from `jeton init` and `jeton join`, which have no node. It never
//! changes a backup.

use std::path::Path;
use std::sync::Arc;

use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::text::hex;
use jeton_storage::disk::{Disk as _, RealDisk};

use super::BackupStorage;
use crate::backups::steps::StepRunner;
use crate::backups::{BackupError, BackupSettings, place, to_backup_error};

/// The newest files that one cluster has stored in a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewestFiles {
    /// The cluster.
    pub cluster: ClusterId,
    /// The latest time in the name of a file.
    pub made_at: UnixMs,
    /// The names of the last full backup and of the last change file.
    pub names: [Option<String>; 2],
}

impl BackupStorage {
    /// Returns `None` if no destination is configured. Downloads go below `work_dir`.
    pub(crate) fn without_node(
        settings: &BackupSettings,
        work_dir: &Path,
    ) -> Result<Option<Self>, BackupError> {
        let place = place::open(settings).map_err(|(key, problem)| format!("{key} {problem}"))?;
        let step_runner = StepRunner::new(Arc::default());
        Ok(place.map(|place| Self::new(place, work_dir, step_runner)))
    }

    /// Checks that this user may read and write the place. Creates a folder that is missing.
    pub(crate) async fn test_access(&self) -> Result<(), BackupError> {
        self.place.test_access(&self.step_runner).await?;
        if self.place.local_dir().is_some() {
            return Ok(());
        }

        // A bucket may forbid overwriting and deleting. Its test file then stays.
        let random = jeton_pki::random_secret().map_err(to_backup_error)?;
        let name = format!("write-test-{}", hex::encode(&random[..8]));
        let upload = async {
            let path = self.scratch_dir.join(&name);
            let create = |path: &Path| {
                let file = RealDisk.create_new(path)?;
                file.write_at(b"jeton", 0).map(|()| file)
            };
            let file = self.run_on_path(&path, create).await?;
            Ok(self.place.put(&self.step_runner, &name, file).await?)
        };
        self.with_scratch(upload).await?;
        let _ = self.remove(name).await;
        Ok(())
    }

    /// Lists the newest files of each cluster.
    pub(crate) async fn newest_files(&self) -> Result<Vec<NewestFiles>, BackupError> {
        let clusters = self.list_clusters(None).await?.into_iter();
        let newest = clusters.map(|stored| NewestFiles {
            cluster: stored.id,
            made_at: stored.times().max().unwrap_or_default(),
            names: [
                stored.backups.keys().next_back().map(ToString::to_string),
                stored.changes.last().map(ToString::to_string),
            ],
        });
        Ok(newest.collect())
    }
}
