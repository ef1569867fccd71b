//! Tracks the progress of the followers. Also detects a follower that has lost log entries after
//! it acknowledged them, for example because its disk was restored from a snapshot.
//!
//! openraft assumes that this never happens, so it must not see such a follower's conflicts. They
//! become failed calls instead, and the follower no longer counts towards the leader's lease.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendError;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::connect::PeerCallError;
use crate::types::{AppendResult, LogId, NodeId, TypeConfig, Vote};

/// A follower counts as catching up for this long after its last progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

type MetricsReceiver = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// The entries that the followers have acknowledged to this leader.
#[derive(Default)]
pub(crate) struct Acknowledgements {
    metrics: OnceLock<MetricsReceiver>,
    /// For each follower, the number of progress reports from snapshot (base) file transfers.
    snapshot_steps: Mutex<BTreeMap<NodeId, u64>>,
    progress: Mutex<BTreeMap<NodeId, FollowerProgress>>,
}

#[derive(Clone, Copy)]
struct FollowerProgress {
    /// Rises whenever the follower receives entries or a part of a base file.
    counter: u64,
    changed_at: Instant,
}

impl Acknowledgements {
    /// Sets the source of the acknowledgements, once openraft has started.
    pub(crate) fn watch(&self, metrics: MetricsReceiver) {
        self.metrics.get_or_init(|| metrics);
    }

    /// Records that `node` has received more of a base file, or is installing it.
    pub(super) fn record_snapshot_step(&self, node: NodeId) {
        *self.snapshot_steps.lock().entry(node).or_default() += 1;
    }

    /// Returns a counter that rises while the transfer of a base file to `node` makes progress.
    pub(crate) fn snapshot_steps(&self, node: NodeId) -> u64 {
        self.snapshot_steps.lock().get(&node).copied().unwrap_or(0)
    }

    /// Records that `node` has the log up to `match_index`. Returns whether the node has lately
    /// received entries or a part of a base file.
    pub(crate) fn sample_progress(&self, node: NodeId, match_index: u64) -> bool {
        let counter = match_index + self.snapshot_steps(node);
        let sample = FollowerProgress { counter, changed_at: Instant::now() };
        let mut progress = self.progress.lock();
        let latest = progress.entry(node).or_insert(sample);
        if latest.counter != counter {
            *latest = sample;
        }
        latest.changed_at.elapsed() < PROGRESS_TIMEOUT
    }

    /// Returns whether `node` has no vote, so that no commit depends on its acknowledgements.
    pub(super) fn is_learner(&self, node: NodeId) -> bool {
        let Some(metrics) = self.metrics.get() else { return false };
        let config = Arc::clone(&metrics.borrow_watched().membership_config);
        config.membership().voter_ids().all(|voter| voter != node)
    }

    /// Returns the newest entry that `node` has acknowledged to the leader that `vote` elected.
    pub(crate) fn newest(&self, node: NodeId, vote: Vote) -> Option<LogId> {
        let metrics = self.metrics.get()?.borrow_watched();
        if metrics.vote != vote {
            return None;
        }
        *metrics.replication.as_ref()?.get(&node)?
    }
}

/// Fails if `result` shows that the follower has lost entries. `acknowledged` must be an entry that
/// the follower acknowledged before the request was sent.
pub(super) fn check_nothing_lost(
    address: &str,
    acknowledged: Option<LogId>,
    result: &AppendResult,
) -> Result<(), PeerCallError> {
    let Err(AppendError::Conflict { log_id, hint }) = result else { return Ok(()) };
    // A conflict is normal only after the acknowledged entry. The hint's last log id is the end of
    // the follower's log.
    let log_ends_early =
        hint.as_ref().is_some_and(|hint| hint.log_ids.last().copied() < acknowledged);
    if log_ends_early || Some(*log_id) <= acknowledged {
        let reason = "it has lost log entries that it had acknowledged".to_owned();
        return Err(PeerCallError::Refused { address: address.to_owned(), reason });
    }
    Ok(())
}
