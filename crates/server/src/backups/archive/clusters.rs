//! Finds the clusters that have stored files, and describes them to an operator who must choose.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use chrono::DateTime;
use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::text::hex;

use super::{BackupStorage, StoredFile};
use crate::backups::BackupError;
use crate::backups::name::{BackupName, NAME_PREFIX};
use crate::backups::offline::ChangeSpan;

/// The files of one cluster.
pub(super) struct StoredCluster {
    pub(super) id: ClusterId,
    /// The full backups, each with its size.
    pub(super) backups: BTreeMap<BackupName, u64>,
    pub(super) changes: BTreeSet<ChangeSpan>,
}

impl StoredCluster {
    /// Returns the times in the names of all files.
    pub(super) fn times(&self) -> impl Iterator<Item = UnixMs> {
        let backup_times = self.backups.keys().map(|name| name.started_at);
        backup_times.chain(self.changes.iter().map(|span| span.complete_until))
    }
}

impl fmt::Display for StoredCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, last] = [self.times().min(), self.times().max()].map(|time| {
            let time =
                time.and_then(|time| DateTime::from_timestamp_millis(time.0.try_into().ok()?));
            time.unwrap_or_default().format("%Y-%m-%dT%H:%M:%SZ")
        });
        write!(f, "{} has files from {first} to {last}, ", self.id)?;
        match self.backups.last_key_value() {
            Some((_, bytes)) => write!(f, "and its newest full backup has {bytes} bytes"),
            None => f.write_str("but no full backup, so it can't be restored"),
        }
    }
}

impl BackupStorage {
    /// Lists the clusters with a backup or a change file, or only the `wanted` one. The cluster
    /// with the newest file comes last.
    pub(super) async fn list_clusters(
        &self,
        wanted: Option<ClusterId>,
    ) -> Result<Vec<StoredCluster>, BackupError> {
        let mut backups_by_cluster: BTreeMap<ClusterId, BTreeMap<BackupName, u64>> = match wanted {
            Some(id) => BTreeMap::from([(id, BTreeMap::new())]),
            None => {
                let ids = self.list_clusters_with_changes().await?;
                ids.into_iter().map(|id| (id, BTreeMap::new())).collect()
            }
        };
        for StoredFile { name, bytes, .. } in self.list_files(NAME_PREFIX).await? {
            if let Some(name) = BackupName::parse(&name)
                && wanted.is_none_or(|id| id == name.cluster)
            {
                backups_by_cluster.entry(name.cluster).or_default().insert(name, bytes);
            }
        }

        let mut clusters = Vec::new();
        for (id, backups) in backups_by_cluster {
            let changes = self.list_changes(id).await?;
            if !backups.is_empty() || !changes.is_empty() {
                clusters.push(StoredCluster { id, backups, changes });
            }
        }
        clusters.sort_by_cached_key(|cluster| cluster.times().max());
        Ok(clusters)
    }

    async fn list_clusters_with_changes(&self) -> Result<Vec<ClusterId>, BackupError> {
        let prefix = ChangeSpan::FOLDER_PREFIX;
        let names = self.place.list_folders(&self.step_runner, prefix).await?;
        let ids = names.iter().filter_map(|name| hex::decode_array(name.strip_prefix(prefix)?));
        Ok(ids.map(ClusterId).collect())
    }
}
