//! This node's apply progress, and the values derived from the applied entries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jeton_core::ids::{LeaseMs, Position};
use jeton_core::reply::StateDigest;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::awaited_replies::AwaitedReplies;
use super::follower_waiters::FollowerWaiters;
use super::levels::Levels;
use super::local_check_state::LocalCheckState;
use super::step_limits::StepLimits;
use super::timeline::EntryTimeline;
use crate::types::StoredMembership;
use crate::types::leadership::ConfirmedIndex;

/// This node's apply progress, shared with the tasks that wait for it.
#[derive(Default)]
pub(crate) struct ApplyProgress {
    /// Index of the last applied entry.
    pub(crate) applied: watch::Sender<u64>,
    /// Term of the last applied entry.
    pub(crate) term: AtomicU64,
    /// The number that is added to log indexes to form log positions, which identify single
    /// commands. A command's position is (base + index) × 2¹¹ + its offset in the entry.
    pub(crate) position_base: AtomicU64,
    /// The state machine's time as of the last applied entry, in Unix milliseconds.
    pub(crate) clock: AtomicU64,
    /// If an applied entry has just set `clock` back, this is the value that `clock` had before. It
    /// is reset to 0 once this node has also set back the clock from which it takes new timestamps.
    pub(crate) clock_set_back_from: AtomicU64,
    /// Position of the last applied command.
    pub(crate) position: AtomicU64,
    /// Number of commands applied since this node started.
    pub(crate) applied_command_count: AtomicU64,
    /// Counts the applied entries and snapshots that may have changed a tenant's OAuth clients.
    pub(crate) oauth_client_changes: AtomicU64,
    /// The latest digests of the whole state, oldest first.
    pub(crate) digests: Mutex<VecDeque<(Position, StateDigest)>>,
    /// The state machine's clock for lock leases, in milliseconds.
    pub(crate) lease_clock: AtomicU64,
    /// The earliest time, on the clock for lock leases, at which a lease or a wait for a lock may
    /// expire. The leader sets it when it scans for expired leases, and applied entries can lower
    /// it. It starts at 0, so that a new leader scans at once.
    pub(crate) lease_due: AtomicU64,
    /// Notified when `lease_due` has become earlier.
    pub(crate) lease_due_earlier: Notify,
    /// The highest feature level that this release supports, and the cluster's current level.
    pub(crate) levels: Levels,
    /// The members as of the last applied entry.
    pub(crate) membership: Mutex<Arc<StoredMembership>>,
    /// The setting for local checks (token checks without a quorum), and the times of recent
    /// changes. When an entry is applied, this field is updated before `membership` and `applied`.
    pub(crate) checks: watch::Sender<LocalCheckState>,
    /// Tracks whether any request is waiting for the followers to apply an entry, in which case the
    /// leader doesn't delay its appends.
    pub(crate) follower_waiters: Arc<FollowerWaiters>,
    /// The replies that callers of this node wait for, while another node leads.
    pub(crate) awaited_replies: AwaitedReplies,
    /// The sizes of sweep steps, as their measured times allow.
    pub(crate) step_limits: StepLimits,
    /// The write and apply times of entries, if tracing is enabled.
    pub(crate) timeline: Option<Arc<EntryTimeline>>,
}

impl ApplyProgress {
    /// Returns whether a node that has applied up to `applied` may serve a read at `target`.
    ///
    /// Having applied any entry of a later term also suffices, because such an entry follows every
    /// write that was acknowledged before. This rule is needed because a new leader uses its last
    /// entry as the read index, and the next leader may discard that entry.
    pub(crate) fn has_reached(&self, target: ConfirmedIndex, applied: u64) -> bool {
        // A `target.term` of 0 means that the term is unknown.
        let has_applied_later_term =
            || target.term > 0 && self.term.load(Ordering::Acquire) > target.term;
        applied >= target.index || has_applied_later_term()
    }

    /// The members as of the last applied entry.
    pub(crate) fn members(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.membership.lock())
    }

    /// Records that a lock's lease may expire at `due`. If `due` is earlier than all known expiry
    /// times, wakes the task that expires leases.
    pub(crate) fn record_lease_due(&self, due: LeaseMs) {
        if self.lease_due.fetch_min(due.0, Ordering::AcqRel) > due.0 {
            self.lease_due_earlier.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::UnixMs;

    use super::*;

    #[test]
    fn read_index_counts_as_reached_once_an_entry_of_a_later_term_is_applied() {
        let progress = ApplyProgress::default();
        progress.term.store(3, Ordering::Release);
        let read_index_in_term = |term| ConfirmedIndex { index: 9, term, stamp: UnixMs(0) };
        assert!(progress.has_reached(read_index_in_term(2), 5));
        assert!(!progress.has_reached(read_index_in_term(3), 5));
        assert!(!progress.has_reached(read_index_in_term(0), 5), "an older release sends no term");
        assert!(progress.has_reached(read_index_in_term(3), 9));
    }
}
