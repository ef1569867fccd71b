//! Remembers that this cluster has *yielded*: it has detected that it duplicates an older cluster,
//! and refuses all calls ([`crate::health::other_clusters`]).
//!
//! This must be persisted. Otherwise, during an outage of the older cluster, its callers could fail
//! over to this cluster, where a logout would revoke none of their logins. `<data>/YIELDED`
//! contains the older cluster's id as text, and is never encrypted. A starting node removes the
//! file if the setting `other_clusters` lists that id.
//!
//! | a crash | leaves |
//! |---|---|
//! | before the file is in place | no file: a member or the older cluster informs the node again |
//! | before its removal is synced | the file, which the next start with the setting removes |
//!
//! If this cluster may hold the more valuable data, it doesn't yield permanently, but only while it
//! can reach the older cluster. `<data>/DOUBLES` lists such older clusters, so that a restarted
//! node still recognises them.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use jeton_core::health::ProblemKind;
use jeton_core::ids::ClusterId;
use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::files::{read_doubles, read_yielded};
use parking_lot::Mutex;

use crate::host::worker;
use crate::types::alarm::Alarm;

/// Records whether this node refuses all calls because its cluster is an accidental duplicate of an
/// older cluster, which a member has detected at an address in `--join`.
pub(crate) struct OlderClusterState {
    dir: Arc<DataDir>,
    older_cluster: OnceLock<ClusterId>,
    /// Whether `older_cluster` has been written to the `YIELDED` file.
    is_stored: AtomicBool,
    /// The content of the `DOUBLES` file. A *double* is an older cluster of the same deployment.
    doubles: Mutex<Vec<ClusterId>>,
}

impl OlderClusterState {
    /// Reads the older cluster's id from the `YIELDED` file. Removes the file if that id is in
    /// `accepted`, the clusters that the operator allows to coexist with this one.
    pub(crate) fn open(dir: &Arc<DataDir>, accepted: &[ClusterId]) -> io::Result<Self> {
        let older_cluster = match read_yielded(dir)? {
            Some(older) if accepted.contains(&older) => {
                // Passing `None` removes the file.
                dir.yield_to(None).map_err(io::Error::other)?;
                OnceLock::new()
            }
            Some(older) => OnceLock::from(older),
            None => OnceLock::new(),
        };

        Ok(Self {
            dir: Arc::clone(dir),
            is_stored: AtomicBool::new(older_cluster.get().is_some()),
            doubles: Mutex::new(read_doubles(dir)?),
            older_cluster,
        })
    }

    pub(crate) fn older_cluster(&self) -> Option<ClusterId> {
        self.older_cluster.get().copied()
    }

    /// Records that this cluster is an accidental duplicate of the cluster `older`, so that this
    /// node refuses all calls. The record is only in memory until [`Self::store`] is called.
    pub(crate) fn yield_to(&self, older: ClusterId) {
        self.older_cluster.get_or_init(|| older);
    }

    /// Writes the older cluster's id to the `YIELDED` file, unless there is no such cluster or the
    /// id is already stored. After a failure, the next call tries again.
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

    /// Returns whether `cluster` is on record as an older cluster of this deployment.
    pub(crate) fn is_known_double(&self, cluster: ClusterId) -> bool {
        self.doubles.lock().contains(&cluster)
    }

    /// Adds `cluster` to the `DOUBLES` file. After a failure, the next call tries again.
    pub(crate) async fn remember_double(&self, cluster: ClusterId) {
        if self.is_known_double(cluster) {
            return;
        }
        let mut doubles = self.doubles.lock().clone();
        doubles.push(cluster);

        let dir = Arc::clone(&self.dir);
        let write = move || dir.record_older_clusters(&doubles).map_err(io::Error::other);
        match worker::run("jeton-yield", write).await.flatten() {
            Ok(()) => self.doubles.lock().push(cluster),
            Err(error) => tracing::warn!(%error, "a restart would forget the older cluster"),
        }
    }

    /// Returns a problem report for operators if this node refuses all calls because its cluster is
    /// an accidental duplicate of an older cluster.
    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let older_cluster_id = self.older_cluster()?;
        let description = format!(
            "all calls are refused: this cluster has met an older cluster, {older_cluster_id}"
        );
        let advice = format!(
            "stop the cluster that lacks your newest logins and logouts; to keep this one, add \
             {older_cluster_id} to other_clusters on all its nodes, and restart them"
        );
        Some(Alarm::new(ProblemKind::OlderCluster, description).with_advice(&advice))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jeton_storage::data_dir::ExpectedOwner;
    use jeton_storage::disk::{CrashLoss, MemDisk};

    use super::*;

    const OLDER: ClusterId = ClusterId([7; 16]);

    fn reopen_after_power_cut(
        disk: &MemDisk,
        accepted: &[ClusterId],
    ) -> io::Result<OlderClusterState> {
        disk.crash(CrashLoss::Unsynced);
        let dir = DataDir::open(Arc::new(disk.clone()), Path::new("/d"), ExpectedOwner::default());
        let dir = Arc::new(dir.unwrap());
        dir.stamp(ClusterId([9; 16]), 1).unwrap();
        OlderClusterState::open(&dir, accepted)
    }

    /// Returns a disk with a `YIELDED` file, which was written at the second attempt.
    async fn disk_with_yielded_file() -> MemDisk {
        let disk = MemDisk::new();
        let reopened_state = reopen_after_power_cut(&disk, &[]).unwrap();
        reopened_state.yield_to(OLDER);
        for fails in [true, false] {
            disk.fail_syncs(fails);
            reopened_state.store().await;
        }
        disk
    }

    #[tokio::test]
    async fn conflict_with_another_cluster_is_remembered_across_restarts() {
        let disk = disk_with_yielded_file().await;
        assert_eq!(
            reopen_after_power_cut(&disk, &[ClusterId([8; 16])]).unwrap().older_cluster(),
            Some(OLDER)
        );
        assert_eq!(reopen_after_power_cut(&disk, &[OLDER]).unwrap().older_cluster(), None);
        assert_eq!(reopen_after_power_cut(&disk, &[]).unwrap().older_cluster(), None);
    }

    #[tokio::test]
    async fn startup_fails_if_the_record_of_a_conflicting_cluster_is_corrupt() {
        let disk = disk_with_yielded_file().await;
        disk.damage(Path::new("/d/YIELDED"), Vec::clear);
        let error = reopen_after_power_cut(&disk, &[]).err().unwrap();
        assert!(error.to_string().contains("YIELDED is damaged"), "{error}");
    }

    #[tokio::test]
    async fn id_of_a_duplicate_cluster_is_remembered_after_a_restart() {
        let disk = MemDisk::new();
        reopen_after_power_cut(&disk, &[]).unwrap().remember_double(OLDER).await;
        let state = reopen_after_power_cut(&disk, &[]).unwrap();
        assert!(state.is_known_double(OLDER));
        assert!(!state.is_known_double(ClusterId([8; 16])));
        assert_eq!(state.older_cluster(), None);
    }
}
