//! How far this node has applied, and what it has learned from that.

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

/// How far this node has applied, shared with those that wait for it.
#[derive(Default)]
pub(crate) struct Progress {
    /// Index of the last applied entry.
    pub(crate) applied: watch::Sender<u64>,
    /// Term of the last applied entry.
    pub(crate) term: AtomicU64,
    /// The machine's base: positions are (base + index) × 2¹¹ + place.
    pub(crate) base: AtomicU64,
    /// The machine's clock.
    pub(crate) clock: AtomicU64,
    /// What that showed before it was set back, until this node's stamps have followed; else 0.
    pub(crate) clock_set_back_from: AtomicU64,
    /// Position of the last applied command.
    pub(crate) position: AtomicU64,
    /// Commands applied since the start.
    pub(crate) commands: AtomicU64,
    /// Newest digests, oldest first.
    pub(crate) digests: Mutex<VecDeque<(Position, StateDigest)>>,
    /// The machine's lease time.
    pub(crate) lease_clock: AtomicU64,
    /// Nothing ends before lease time reaches this, according to the entries since the leader last
    /// looked it up. 0 until this node has led: then it looks first.
    pub(crate) lease_due: AtomicU64,
    /// Notified when `lease_due` has become earlier.
    pub(crate) lease_due_earlier: Notify,
    /// The levels that this node and its cluster know.
    pub(crate) levels: Levels,
    /// The members as of the last applied entry.
    pub(crate) membership: Mutex<Arc<StoredMembership>>,
    /// It changes before `membership` and `applied` do.
    pub(crate) checks: watch::Sender<AppliedChecks>,
    /// Whether anything waits for followers of this node to apply.
    pub(crate) waited: Arc<FollowerWaiters>,
    /// The replies that callers of this node wait for, while another node leads.
    pub(crate) awaited: AwaitedReplies,
    /// When entries were written and applied, if the node keeps that.
    pub(crate) timeline: Option<Arc<Timeline>>,
}

impl Progress {
    /// Whether a node that has applied up to `applied` may answer at a confirmed index. A newly
    /// elected leader names the last entry of its log, which the next leader may never have had.
    /// But the entries of that next leader come after everything acknowledged.
    pub(crate) fn has(&self, wanted: ConfirmedIndex, applied: u64) -> bool {
        let replaced = || wanted.term > 0 && self.term.load(Ordering::Acquire) > wanted.term;
        applied >= wanted.index || replaced()
    }

    /// The members as of the last applied entry.
    pub(crate) fn members(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.membership.lock())
    }

    /// Notes that something ends at `due`.
    pub(crate) fn note_lease_due(&self, due: LeaseMs) {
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
    fn an_entry_of_a_later_leader_stands_for_one_that_it_replaced() {
        let progress = Progress::default();
        progress.term.store(3, Ordering::Release);
        let confirmed = |term| ConfirmedIndex { index: 9, term, stamp: UnixMs(0) };
        assert!(progress.has(confirmed(2), 5));
        assert!(!progress.has(confirmed(3), 5));
        assert!(!progress.has(confirmed(0), 5), "an older release sends no term");
        assert!(progress.has(confirmed(3), 9));
    }
}
