//! Access to stored backups from `jeton init`, which has no node. It never changes a backup.

use std::path::Path;
use std::sync::Arc;

use jeton_core::ids::ClusterId;

use super::BackupStorage;
use crate::backups::keys::BackupKeys;
use crate::backups::offline::OperatorKeys;
use crate::backups::passphrase::TypedPassphrase;
use crate::backups::steps::StepRunner;
use crate::backups::{BackupError, BackupSettings, place};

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

    /// Lists the bucket, or creates the folder and checks that this user may write to it.
    pub(crate) async fn test_access(&self) -> Result<(), BackupError> {
        Ok(self.place.test_access(&self.step_runner).await?)
    }

    /// Returns whether `cluster` has an intact backup that is encrypted with `passphrase`.
    pub(crate) async fn has_backup(
        &self,
        cluster: ClusterId,
        passphrase: &str,
    ) -> Result<bool, BackupError> {
        let passphrase = TypedPassphrase::parse(passphrase.as_bytes())?;
        let keys = BackupKeys { passphrase, node_keys: OperatorKeys::default() };
        let node_reserve_bytes = 0;
        for name in self.list(cluster).await?.into_keys().rev() {
            if self.with_scratch(self.open_backup(node_reserve_bytes, name, &keys)).await?.is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
