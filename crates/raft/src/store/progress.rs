//! This node's apply progress, and the values derived from the applied entries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jeton_core::ids::{LeaseMs, Position};
use jeton_core::reply::StateDigest;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::applied_checks::AppliedChecks;
use super::awaited_replies::AwaitedReplies;
use super::follower_waiters::FollowerWaiters;
use super::levels::Levels;
use super::timeline::Timeline;
use crate::types::StoredMembership;
use crate::types::leadership::ConfirmedIndex;

/// This node's apply progress, shared with the tasks that wait for it.
#[derive(Default)]
pub(crate) struct Progress {
    /// Index of the last applied entry.
    pub(crate) applied: watch::Sender<u64>,
    /// Term of the last applied entry.
    pub(crate) term: AtomicU64,
    /// The state machine's base: a position is (base + index) × 2¹¹ + the offset in the entry.
    pub(crate) base: AtomicU64,
    /// The state machine's clock.
    pub(crate) clock: AtomicU64,
    /// The value of `clock` before it was set back, or 0 once this node's stamps have followed.
    pub(crate) clock_set_back_from: AtomicU64,
    /// Position of the last applied command.
    pub(crate) position: AtomicU64,
    /// Commands applied since the start.
    pub(crate) commands: AtomicU64,
    /// Newest digests, oldest first.
    pub(crate) digests: Mutex<VecDeque<(Position, StateDigest)>>,
    /// The state machine's lease time.
    pub(crate) lease_clock: AtomicU64,
    /// The earliest lease time at which anything may expire, from the leader's last scan and the
    /// entries since. Starts at 0, so that a new leader scans first.
    pub(crate) lease_due: AtomicU64,
    /// Notified when `lease_due` has become earlier.
    pub(crate) lease_due_earlier: Notify,
    /// The levels that this node and its cluster know.
    pub(crate) levels: Levels,
    /// The members as of the last applied entry.
    pub(crate) membership: Mutex<Arc<StoredMembership>>,
    /// The state for local checks. Updated before `membership` and `applied`.
    pub(crate) checks: watch::Sender<AppliedChecks>,
    /// Tracks whether any request is waiting for followers to apply.
    pub(crate) follower_waiters: Arc<FollowerWaiters>,
    /// The replies that callers of this node wait for, while another node leads.
    pub(crate) awaited_replies: AwaitedReplies,
    /// The write and apply times of entries, if tracing is enabled.
    pub(crate) timeline: Option<Arc<Timeline>>,
}

impl Progress {
    /// Returns whether a node that has applied up to `applied` may serve a read at `target`. An
    /// entry of a later term also suffices: a new leader's read index is its last entry, which the
    /// next leader may lack, but the next leader's entries follow every acknowledged write.
    pub(crate) fn has_reached(&self, target: ConfirmedIndex, applied: u64) -> bool {
        let replaced = || target.term > 0 && self.term.load(Ordering::Acquire) > target.term;
        applied >= target.index || replaced()
    }

    /// The members as of the last applied entry.
    pub(crate) fn members(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.membership.lock())
    }

    /// Records an expiry at `due`, and wakes the expiry task if it is the earliest.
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
    fn entry_of_later_term_satisfies_read_index() {
        let progress = Progress::default();
        progress.term.store(3, Ordering::Release);
        let confirmed = |term| ConfirmedIndex { index: 9, term, stamp: UnixMs(0) };
        assert!(progress.has_reached(confirmed(2), 5));
        assert!(!progress.has_reached(confirmed(3), 5));
        assert!(!progress.has_reached(confirmed(0), 5), "an older release sends no term");
        assert!(progress.has_reached(confirmed(3), 9));
    }
}
