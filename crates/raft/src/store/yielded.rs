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
pub(crate) struct Yielded {
    dir: Arc<DataDir>,
    to: OnceLock<ClusterId>,
    is_stored: AtomicBool,
}

impl Yielded {
    /// Reads the `YIELDED` file, and removes it if the operator has `accepted` the older cluster.
    pub(crate) fn open(dir: &Arc<DataDir>, accepted: &[ClusterId]) -> io::Result<Self> {
        let file = dir.path().join(YIELDED);
        let mut to = OnceLock::new();
        if dir.disk().exists(&file)? {
            let bytes = dir.disk().open_to_read(&file)?.read_all()?;
            match hex::decode_array(String::from_utf8_lossy(&bytes).trim()).map(ClusterId) {
                Some(older) if !accepted.contains(&older) => to = older.into(),
                Some(_) => dir.yield_to(None).map_err(io::Error::other)?,
                None => {
                    let words = format!(
                        "{} is damaged. It named an older cluster that this one had met: remove \
                         the file only if this is the cluster to keep",
                        file.display()
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, words));
                }
            }
        }
        Ok(Self { dir: Arc::clone(dir), is_stored: to.get().is_some().into(), to })
    }

    pub(crate) fn to(&self) -> Option<ClusterId> {
        self.to.get().copied()
    }

    /// Yields to `older` in memory. Call [`Self::store`] to persist this.
    pub(crate) fn begin(&self, older: ClusterId) {
        self.to.get_or_init(|| older);
    }

    /// Writes the file if it is still missing. After a failure, the next call tries again.
    pub(crate) async fn store(&self) {
        let dir = Arc::clone(&self.dir);
        let to = self.to();
        if to.is_none() || self.is_stored.load(Ordering::Relaxed) {
            return;
        }
        let write = move || dir.yield_to(to).map_err(io::Error::other);
        match worker::run("jeton-yield", write).await {
            Ok(Ok(())) => self.is_stored.store(true, Ordering::Relaxed),
            Ok(Err(error)) | Err(error) => {
                tracing::warn!(%error, "a restart would forget the older cluster");
            }
        }
    }

    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let older = self.to()?;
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

    use jeton_storage::data_dir::Expect;
    use jeton_storage::disk::{Loss, MemDisk};

    use super::*;

    const OLDER: ClusterId = ClusterId([7; 16]);

    fn after_power_cut(disk: &MemDisk, accepted: &[ClusterId]) -> io::Result<Yielded> {
        disk.crash(Loss::Unsynced);
        let dir = DataDir::open(Arc::new(disk.clone()), Path::new("/d"), Expect::default());
        let dir = Arc::new(dir.unwrap());
        dir.stamp(ClusterId([9; 16]), 1).unwrap();
        Yielded::open(&dir, accepted)
    }

    async fn yielded_after_a_failed_write() -> MemDisk {
        let disk = MemDisk::new();
        let yielded = after_power_cut(&disk, &[]).unwrap();
        yielded.begin(OLDER);
        for fails in [true, false] {
            disk.fail_syncs(fails);
            yielded.store().await;
        }
        disk
    }

    #[tokio::test]
    async fn it_lasts_until_that_very_cluster_is_accepted() {
        let disk = yielded_after_a_failed_write().await;
        assert_eq!(after_power_cut(&disk, &[ClusterId([8; 16])]).unwrap().to(), Some(OLDER));
        assert_eq!(after_power_cut(&disk, &[OLDER]).unwrap().to(), None);
        assert_eq!(after_power_cut(&disk, &[]).unwrap().to(), None);
    }

    #[tokio::test]
    async fn a_damaged_file_stops_the_start() {
        let disk = yielded_after_a_failed_write().await;
        disk.damage(Path::new("/d/YIELDED"), Vec::clear);
        let error = after_power_cut(&disk, &[]).err().unwrap();
        assert!(error.to_string().contains("YIELDED is damaged"), "{error}");
    }
}
