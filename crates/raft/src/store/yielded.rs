//! Remembers that this cluster has yielded to an older one ([`crate::health::other_clusters`]).
//!
//! Otherwise an outage of the older cluster would send its callers here, where a logout ends
//! nothing. `<data>/YIELDED` contains the older cluster's id as text, and is never encrypted. A
//! start removes the file if the setting `other_clusters` lists that id.
//!
//! | a crash | leaves |
//! |---|---|
//! | before the file is in place | none: the node learns it again from a member or the older one |
//! | before its removal is synced | the file, which the next start with the setting removes |

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use jeton_core::ids::ClusterId;
use jeton_core::text::hex;
use jeton_storage::data_dir::{DataDir, YIELDED};

use crate::host::worker;
use crate::types::trouble::{Trouble, TroubleKind};

/// The older cluster to which this node has yielded, if any.
pub(crate) struct YieldState {
    dir: Arc<DataDir>,
    older_cluster: OnceLock<ClusterId>,
    is_stored: AtomicBool,
}

impl YieldState {
    /// Reads the `YIELDED` file, and removes it if the operator has `accepted` the older cluster.
    pub(crate) fn open(dir: &Arc<DataDir>, accepted: &[ClusterId]) -> io::Result<Self> {
        let file = dir.path().join(YIELDED);
        let mut older_cluster = OnceLock::new();
        if dir.disk().exists(&file)? {
            let bytes = dir.disk().open_to_read(&file)?.read_all()?;
            match hex::decode_array(String::from_utf8_lossy(&bytes).trim()).map(ClusterId) {
                Some(older) if !accepted.contains(&older) => older_cluster = older.into(),
                Some(_) => dir.yield_to(None).map_err(io::Error::other)?,
                None => {
                    let message = format!(
                        "{} is damaged. It named an older cluster that this one had met: remove \
                         the file only if this is the cluster to keep",
                        file.display()
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, message));
                }
            }
        }
        Ok(Self {
            dir: Arc::clone(dir),
            is_stored: older_cluster.get().is_some().into(),
            older_cluster,
        })
    }

    pub(crate) fn older_cluster(&self) -> Option<ClusterId> {
        self.older_cluster.get().copied()
    }

    /// Yields to `older` in memory. Call [`Self::store`] to persist this.
    pub(crate) fn yield_to(&self, older: ClusterId) {
        self.older_cluster.get_or_init(|| older);
    }

    /// Writes the file if it is still missing. After a failure, the next call tries again.
    pub(crate) async fn store(&self) {
        let dir = Arc::clone(&self.dir);
        let older_cluster = self.older_cluster();
        if older_cluster.is_none() || self.is_stored.load(Ordering::Relaxed) {
            return;
        }
        let write = move || dir.yield_to(older_cluster).map_err(io::Error::other);
        match worker::run("jeton-yield", write).await {
            Ok(Ok(())) => self.is_stored.store(true, Ordering::Relaxed),
            Ok(Err(error)) | Err(error) => {
                tracing::warn!(%error, "a restart would forget the older cluster");
            }
        }
    }

    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let older = self.older_cluster()?;
        let what = format!("all calls are refused: this cluster has met an older cluster, {older}");
        let advice = format!(
            "stop the cluster that lacks your newest logins and logouts; to keep this one, add \
             {older} to other_clusters on all its nodes, and restart them"
        );
        Some(Trouble::new(TroubleKind::OlderCluster, what, &advice))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jeton_storage::data_dir::ExpectedOwner;
    use jeton_storage::disk::{Loss, MemDisk};

    use super::*;

    const OLDER: ClusterId = ClusterId([7; 16]);

    fn after_power_cut(disk: &MemDisk, accepted: &[ClusterId]) -> io::Result<YieldState> {
        disk.crash(Loss::Unsynced);
        let dir = DataDir::open(Arc::new(disk.clone()), Path::new("/d"), ExpectedOwner::default());
        let dir = Arc::new(dir.unwrap());
        dir.stamp(ClusterId([9; 16]), 1).unwrap();
        YieldState::open(&dir, accepted)
    }

    async fn yielded_after_a_failed_write() -> MemDisk {
        let disk = MemDisk::new();
        let yielded = after_power_cut(&disk, &[]).unwrap();
        yielded.yield_to(OLDER);
        for fails in [true, false] {
            disk.fail_syncs(fails);
            yielded.store().await;
        }
        disk
    }

    #[tokio::test]
    async fn yield_persists_until_the_older_cluster_is_accepted() {
        let disk = yielded_after_a_failed_write().await;
        assert_eq!(
            after_power_cut(&disk, &[ClusterId([8; 16])]).unwrap().older_cluster(),
            Some(OLDER)
        );
        assert_eq!(after_power_cut(&disk, &[OLDER]).unwrap().older_cluster(), None);
        assert_eq!(after_power_cut(&disk, &[]).unwrap().older_cluster(), None);
    }

    #[tokio::test]
    async fn damaged_file_fails_startup() {
        let disk = yielded_after_a_failed_write().await;
        disk.damage(Path::new("/d/YIELDED"), Vec::clear);
        let error = after_power_cut(&disk, &[]).err().unwrap();
        assert!(error.to_string().contains("YIELDED is damaged"), "{error}");
    }
}
