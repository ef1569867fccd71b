//! Opens a node's log and state, and checks that they match each other and the directory's `STAMP`
//! file, which holds the cluster id and node id. Records this node as their owner before Raft uses
//! them.
//!
//! [`jeton_storage::ownership`] describes what a crash leaves at each step.

use std::path::PathBuf;
use std::sync::Arc;

use jeton_core::ids::ClusterId;
use jeton_storage::background;
use jeton_storage::data_dir::files::{LOG, STATE};
use jeton_storage::data_dir::{DataDir, Incarnation};
use jeton_storage::disk::Disk;
use jeton_storage::log::{LogOptions, LogState, RaftLog};
use jeton_storage::ownership::NodeDirs;
use jeton_storage::state::{LostState, State, StateOptions};

use super::applied_file::AppliedIndex;
use super::apply_watch::ApplyWatchdog;
use super::older_cluster::OlderClusterState;
use super::skipped_commands::SkippedCommands;
use crate::config::NodeConfig;
use crate::host::random::random;
use crate::host::worker;
use crate::types::errors::{StartError, boxed};

/// An open log and an open state.
pub(crate) struct Stores {
    pub(crate) log: RaftLog,
    pub(crate) state: State,
}

/// An open log and state that record this node as their owner, with the other files of the data
/// directory that the replica needs.
pub(crate) struct ClaimedStores {
    pub(crate) stores: Stores,
    pub(crate) skipped: SkippedCommands,
    pub(crate) older_cluster_state: OlderClusterState,
    /// Logs commands that may stop the node.
    pub(crate) watchdog: Arc<ApplyWatchdog>,
    /// The highest index that earlier runs are known to have applied.
    pub(crate) applied_before: u64,
}

/// Opens the log. [`open_state`] then checks that it belongs to this node.
pub(crate) async fn open_log(
    config: &NodeConfig,
    disk: &Arc<dyn Disk>,
    dir: &Arc<DataDir>,
) -> Result<RaftLog, StartError> {
    let disk = Arc::clone(disk);
    let config = config.clone();
    let dir = Arc::clone(dir);

    let open = move || {
        let log_dir = log_dir(&config);
        let state_dir = state_dir(&config);
        let node_dirs = NodeDirs { dir: &dir, log: &log_dir, state: &state_dir };
        node_dirs.check_log_exists().map_err(boxed(StartError::Ownership))?;
        for dir in [&log_dir, &state_dir] {
            disk.create_dir_all(dir).map_err(boxed(StartError::State))?;
        }

        // Remove the directory in which releases of feature level 0 stored incoming snapshots.
        let incoming_dir = config.data_dir.join("incoming");
        if disk.exists(&incoming_dir).is_ok_and(|exists| exists) {
            disk.remove_dir_all(&incoming_dir).map_err(boxed(StartError::State))?;
        }

        let defaults = LogOptions::default();
        let cache_bytes = defaults.cache_bytes.min(config.state_memory_bytes / 8);
        let log_options =
            LogOptions { segment_bytes: config.segment_bytes, cache_bytes, ..defaults };
        let (log, _) = RaftLog::open(Arc::clone(&disk), &log_dir, log_options)
            .map_err(boxed(StartError::Log))?;
        Ok(log)
    };

    worker::run("jeton-open", open).await.map_err(StartError::Thread)?
}

/// Opens the state. Fails if it doesn't match `log`, or if either belongs to another node.
pub(crate) async fn open_state(
    config: &NodeConfig,
    disk: &Arc<dyn Disk>,
    dir: &Arc<DataDir>,
    log: RaftLog,
    index_bytes_min: u64,
) -> Result<Stores, StartError> {
    let disk = Arc::clone(disk);
    let config = config.clone();
    let dir = Arc::clone(dir);

    let open = move || {
        let log_dir = log_dir(&config);
        let state_dir = state_dir(&config);
        let node_dirs = NodeDirs { dir: &dir, log: &log_dir, state: &state_dir };
        let options = StateOptions {
            engine: config.state_engine,
            memory_bytes: config.state_memory_bytes,
            overlay_bytes_max: config.overlay_bytes_max,
            checkpoint_bytes: config.checkpoint_bytes,
            checkpoint_stagger_percent: checkpoint_stagger_percent(&dir),
            indexed_bytes_min: Some(index_bytes_min),
        };
        let (state, report) =
            State::open(disk, &state_dir, options).map_err(boxed(StartError::State))?;
        if report.rebuilt || !report.findings.is_empty() {
            tracing::warn!(rebuilt = report.rebuilt, findings = ?report.findings, "state repaired");
        }

        // Check that the log and the state belong together.
        let base_index = state.base().map(|base| base.marker.index);
        let applied_index = report.applied.as_ref().map(|marker| marker.index);
        let has_state = applied_index.is_some() || base_index.is_some();
        node_dirs.check(&log, has_state).map_err(boxed(StartError::Ownership))?;
        check_continuity(&log.state(), applied_index, base_index)?;

        // If the state was repaired from an older base file, the log may be purged beyond that
        // file. Build a new base file then, because a lagging member needs a snapshot from which
        // the log continues.
        if log.state().purged.map(|(index, _)| index) > base_index
            && let Err(error) = state.build_base()
            && !error.is_disk_full()
        {
            return Err(boxed(StartError::State)(error));
        }
        log.reserve_disk_space(state.reserved_disk_bytes());
        Ok(Stores { log, state })
    };

    worker::run("jeton-open", open).await.map_err(StartError::Thread)?
}

/// Returns by how much this node lowers its checkpoint thresholds. The value depends on the node
/// id, so that the members don't all write their checkpoints at the same time.
fn checkpoint_stagger_percent(dir: &DataDir) -> usize {
    const DISTINCT_VALUES: u64 = 7;
    const STEP_PERCENT: u64 = 4;
    let node = dir.current_stamp().map_or(0, |stamp| stamp.node);
    (node % DISTINCT_VALUES * STEP_PERCENT) as usize
}

/// Prepares the repair of a state that can't be opened: records this node as the owner of its
/// directory, so that another member's snapshot (base) file can replace it. Fails if the log has
/// lost entries, too, or if the log or the state belongs to another node.
pub(crate) async fn claim_lost_state(
    config: &NodeConfig,
    disk: &Arc<dyn Disk>,
    dir: &Arc<DataDir>,
    log: &RaftLog,
    incarnation: Incarnation,
) -> Result<LostState, StartError> {
    let disk = Arc::clone(disk);
    let dir = Arc::clone(dir);
    let log = log.clone();
    let log_dir = log_dir(config);
    let state_dir = state_dir(config);

    let claim = move || {
        let state = LostState::new(disk, &state_dir).map_err(boxed(StartError::State))?;
        let node_dirs = NodeDirs { dir: &dir, log: &log_dir, state: &state_dir };
        let has_state = state.last_index().is_some();
        node_dirs.check(&log, has_state).map_err(boxed(StartError::Ownership))?;

        let continuity = check_continuity(&log.state(), state.last_index(), state.base_index());
        if let Err(error @ StartError::LogLost { .. }) = continuity {
            return Err(error);
        }
        node_dirs.claim(&log, incarnation).map_err(boxed(StartError::Ownership))?;
        Ok(state)
    };
    worker::run("jeton-claim", claim).await.map_err(StartError::Thread)?
}

impl Stores {
    /// Durably records this node as the owner of the log and the state. The node must not vote
    /// before that.
    pub(crate) async fn claim(
        self,
        config: &NodeConfig,
        dir: &Arc<DataDir>,
        cluster: ClusterId,
    ) -> Result<ClaimedStores, StartError> {
        // An incarnation is the random id of a data directory.
        let incarnation = random().map_err(StartError::Thread)?;
        let dir = Arc::clone(dir);
        let to_skip = config.skip_commands.clone();
        let accepted_clusters = config.other_clusters.clone();
        let is_simulated = background::is_simulated();
        let log_dir = log_dir(config);
        let state_dir = state_dir(config);

        let claim = move || {
            let node_dirs = NodeDirs { dir: &dir, log: &log_dir, state: &state_dir };
            node_dirs
                .claim(&self.log, Incarnation(incarnation))
                .map_err(boxed(StartError::Ownership))?;

            let applied_index = self.state.marker().map(|marker| marker.index);
            let skipped = SkippedCommands::open(&dir, cluster, &to_skip, &self.log, applied_index)?;
            let older_cluster_state = OlderClusterState::open(&dir, &accepted_clusters)
                .map_err(boxed(StartError::DataDir))?;

            // If the log is ahead of the state, the entries up to this index remain to be applied.
            let replay_upto = self.log.state().last.filter(|last| Some(*last) > applied_index);
            let applied_before = read_applied_index(&dir);
            warn_of_lost_entries(&self.log, applied_index, applied_before);
            let watchdog = if is_simulated {
                ApplyWatchdog::without_thread(&dir, cluster, replay_upto)
            } else {
                ApplyWatchdog::start(&dir, cluster, replay_upto).map_err(StartError::Thread)?
            };
            Ok(ClaimedStores {
                stores: self,
                skipped,
                older_cluster_state,
                watchdog,
                applied_before,
            })
        };
        worker::run("jeton-claim", claim).await.map_err(StartError::Thread)?
    }
}

/// Returns the highest index that the node has applied. The file is written without fsync, so a
/// power cut can damage it. That must not keep the node from starting.
fn read_applied_index(dir: &DataDir) -> u64 {
    let applied = AppliedIndex::read_intact(dir).inspect_err(|error| {
        tracing::warn!(
            %error,
            "can't read the file APPLIED, so this start can't tell whether the log has lost \
             entries. Unless the host has just lost power, check its disk"
        );
    });
    applied.map_or(0, |applied| applied.index)
}

/// Warns if the log and the state end before an entry that the node has applied. That is no reason
/// to refuse the start: a node may apply an entry that a majority has synced before its own fsync.
fn warn_of_lost_entries(log: &RaftLog, state_index: Option<u64>, applied_index: u64) {
    let last_index = log.state().last.max(state_index).unwrap_or(0);
    if last_index < applied_index {
        tracing::warn!(
            last_index,
            applied_index,
            "the log lacks entries that this node has applied: its disk may lose synced writes. \
             Only another member can supply them"
        );
    }
}

fn log_dir(config: &NodeConfig) -> PathBuf {
    config.data_dir.join(LOG)
}

/// The directory of the state, and of base files that are being received.
pub(crate) fn state_dir(config: &NodeConfig) -> PathBuf {
    config.data_dir.join(STATE)
}

/// Checks that neither the log nor the state has lost data.
///
/// The log must contain every entry that the state has not applied, because Raft never repairs a
/// state. The state must not be ahead of the log either: the log would then have lost entries and
/// votes, which the state can't restore.
pub(crate) fn check_continuity(
    log: &LogState,
    applied_index: Option<u64>,
    base_index: Option<u64>,
) -> Result<(), StartError> {
    let purged_index = log.purged.as_ref().map(|(index, _)| *index);
    // `None` is less than any index, so this also detects a purged log with an empty state.
    if purged_index > applied_index {
        return Err(StartError::StateLost {
            applied: applied_index,
            purged: purged_index.unwrap_or(0),
        });
    }

    // The state may be ahead of the log in one case: the node crashed after installing a snapshot,
    // but before purging the log up to it. The log then still contains the vote for the snapshot's
    // sender.
    let has_installed_snapshot = log.vote.is_some() && applied_index == base_index;
    match applied_index {
        Some(applied) if Some(applied) > log.last.max(purged_index) && !has_installed_snapshot => {
            Err(StartError::LogLost { applied, last: log.last })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn log(last: Option<u64>, purged: Option<u64>, has_vote: bool) -> LogState {
        LogState {
            first: None,
            last,
            purged: purged.map(|index| (index, Bytes::new())),
            vote: has_vote.then(Bytes::new),
            committed: None,
            owner: None,
        }
    }

    #[test]
    fn state_ahead_of_log_is_reported_as_lost_log() {
        let empty_log = log(None, None, false);
        assert!(matches!(
            check_continuity(&empty_log, Some(7), None),
            Err(StartError::LogLost { .. })
        ));
        assert!(matches!(
            check_continuity(&empty_log, Some(7), Some(7)),
            Err(StartError::LogLost { .. })
        ));
        assert!(matches!(
            check_continuity(&empty_log, Some(0), None),
            Err(StartError::LogLost { .. })
        ));

        let truncated_log = log(Some(6), Some(2), true);
        assert!(matches!(
            check_continuity(&truncated_log, Some(7), Some(2)),
            Err(StartError::LogLost { .. })
        ));

        assert!(check_continuity(&empty_log, None, None).is_ok(), "a new node has lost nothing");
        assert!(check_continuity(&log(Some(7), Some(2), true), Some(7), Some(2)).is_ok());
        assert!(
            check_continuity(&log(None, Some(7), true), Some(7), Some(7)).is_ok(),
            "the log was purged up to the applied index"
        );
        assert!(
            check_continuity(&log(Some(3), None, true), Some(7), Some(7)).is_ok(),
            "a snapshot was installed, but the log is not purged yet"
        );
    }

    #[test]
    fn state_behind_purged_log_is_reported_as_lost_state() {
        let purged_log = log(Some(9), Some(4), true);
        assert!(matches!(
            check_continuity(&purged_log, None, None),
            Err(StartError::StateLost { .. })
        ));
        assert!(matches!(
            check_continuity(&purged_log, Some(3), None),
            Err(StartError::StateLost { .. })
        ));
        assert!(check_continuity(&purged_log, Some(4), None).is_ok());
    }
}
