//! The free space of the cluster's disks, and which commands are refused while there is too little.
//!
//! The log and the checkpoints leave enough free space for the next base, since without it no space
//! is ever reclaimed. When they can't go on:
//!
//! | full disk | effect |
//! |---|---|
//! | the leader's | it accepts only revocations, and hands over to a voter that has room |
//! | enough voters' to prevent a quorum | the leader accepts only revocations |
//! | a follower's | it accepts entries until its log is full except for a reserve; then it lags |
//!
//! No node stops, and reads continue. Normal operation resumes once space is available.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jeton_storage::log::RaftLog;
use tokio::sync::watch;
use tokio::time::Instant;

use super::command_queue::{PendingCommand, is_urgent};
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::errors::ProposeError;
use crate::types::leadership::is_majority;
use crate::types::trouble::{Trouble, TroubleKind};

/// How long a disk must stay full before the node concludes that purging the log won't help.
const FULL_FOR_GOOD: Duration = Duration::from_secs(2);
/// Minimum interval between log messages about a disk that repeatedly fills up.
const LOG_EVERY: Duration = Duration::from_secs(600);
/// Free space is low if it is less than twice the next base file plus this many segments of the
/// log.
const SEGMENTS_LEFT: u64 = 4;

/// Since when this node's disk has been full, and when that was last logged.
#[derive(Default)]
pub(crate) struct FullPeriod {
    since: Option<Instant>,
    logged_at: Option<Instant>,
    /// Whether the full disk has been logged, and its recovery has not.
    said: bool,
}

/// Tracks the free disk space of this node and the other members.
pub(crate) struct DiskSpace {
    replica: Arc<Replica>,
    /// Whether the disk has no room for the next segment of this node's log.
    log_full: watch::Sender<bool>,
    /// Free bytes on this node's disk at the last check; `u64::MAX` if unknown.
    free: AtomicU64,
    /// This node's disk is full, and purging did not help.
    full: AtomicBool,
    /// A voter whose full disk prevents a majority; 0: none.
    lacking: AtomicU64,
}

impl DiskSpace {
    /// `log_full` comes from [`watch_log`].
    pub(crate) fn new(replica: &Arc<Replica>, log_full: watch::Sender<bool>) -> Arc<Self> {
        let free = u64::MAX.into();
        let full = false.into();
        let lacking = 0.into();
        Arc::new(Self { replica: Arc::clone(replica), log_full, free, full, lacking })
    }

    /// Notifies when the log runs out of room, and when it has room again.
    pub(crate) fn watch_log_full(&self) -> watch::Receiver<bool> {
        self.log_full.subscribe()
    }

    /// Free bytes on this node's disk; `None`: unknown.
    pub(crate) fn free(&self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed)).filter(|free| *free != u64::MAX)
    }

    /// Whether this node's disk is full, and purging did not help.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Records the members' recent reports on whether their disks are full.
    pub(crate) fn note_reports(&self, full: &BTreeMap<NodeId, bool>, configs: &[BTreeSet<NodeId>]) {
        let lacking = configs.iter().find_map(|config| lacking(config, full));
        self.lacking.store(lacking.unwrap_or(0), Ordering::Release);
    }

    /// Returns the error if a command must be refused for lack of space: a leader has to find room
    /// for it on a majority's disks. Revocations may use the rest of the log's last segment. Their
    /// sweeps may not: all that they mark would stay in the memory of nodes that can't write
    /// checkpoints, and full memory stops applying.
    pub(super) fn refused_for_space(&self, waiting: &PendingCommand) -> Option<ProposeError> {
        let node = self.short_of_space().filter(|_| self.replica.leads())?;
        let refused = !is_urgent(&waiting.command) || !self.replica.log().has_room(waiting.bytes);
        refused.then_some(ProposeError::DiskFull { node })
    }

    /// Whether this node lacks the disk space to extend its log.
    pub(crate) fn short_of_own_space(&self) -> bool {
        self.replica.log().full() || self.is_full()
    }

    /// The node whose full disk prevents writes: this one or, if this node leads, a voter.
    pub(crate) fn short_of_space(&self) -> Option<NodeId> {
        if self.short_of_own_space() {
            return Some(self.replica.id());
        }
        let lacking = self.lacking.load(Ordering::Acquire);
        (lacking != 0 && self.replica.leads()).then_some(lacking)
    }

    /// Measures the free space.
    pub(crate) fn measure(&self) {
        // Unknown free space counts as enough.
        let free = self.replica.disk().free(&self.replica.config().data_dir).unwrap_or(u64::MAX);
        self.free.store(free, Ordering::Relaxed);
    }

    /// Updates the disk-full flag, and logs its changes.
    pub(crate) fn note_fullness(&self, full: &mut FullPeriod) {
        if !self.replica.log().full() && !self.replica.state().disk_full() {
            full.since = None;
        } else if full.since.get_or_insert_with(Instant::now).elapsed() < FULL_FOR_GOOD {
            return;
        }
        let is_full = full.since.is_some();
        if self.full.swap(is_full, Ordering::AcqRel) == is_full {
            return;
        }
        if !is_full {
            if std::mem::take(&mut full.said) {
                tracing::info!("the disk has room again");
            }
        } else if full.logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            full.logged_at = Some(Instant::now());
            full.said = true;
            let config = self.replica.config();
            let left_free = self.replica.state().left_free();
            let dir = config.data_dir.display();
            let needed = config.segment_bytes + left_free.load(Ordering::Acquire);
            let free_mib = self.replica.disk().free(&config.data_dir).unwrap_or(0) >> 20;
            let needed_mib = (needed >> 20) + 1;
            tracing::error!(%dir, free_mib, needed_mib, "the disk is full: this node serves reads \
                and revocations until there is room");
        }
    }

    /// The free space below which this node reports [`TroubleKind::DiskLow`].
    pub(crate) fn needed_space(&self) -> u64 {
        2 * self.replica.state().left_free().load(Ordering::Relaxed)
            + SEGMENTS_LEFT * self.replica.config().segment_bytes
    }

    /// See [`crate::Node::lacking_space`].
    pub(crate) fn lacking_space(&self) -> u64 {
        let needed = self.needed_space();
        (needed + needed / 4).saturating_sub(self.free.load(Ordering::Relaxed))
    }

    /// Returns a problem report if free space is low.
    pub(crate) fn disk_low(&self) -> Option<Trouble> {
        let free = self.free.load(Ordering::Relaxed);
        let needed = self.needed_space();
        (free < needed).then(|| {
            let what = format!("its disk has {} MiB left", free >> 20);
            let advice = format!("make sure that {} MiB are free", needed >> 20);
            Trouble::new(TroubleKind::DiskLow, what, &advice)
        })
    }
}

/// Returns a voter with a full disk if full disks are what prevents a quorum. Returns `None` if a
/// majority has space, or if no majority has reported at all.
fn lacking(config: &BTreeSet<NodeId>, reports: &BTreeMap<NodeId, bool>) -> Option<NodeId> {
    let are_there = is_majority(config, |node| reports.contains_key(node));
    let have_room = is_majority(config, |node| reports.get(node) == Some(&false));
    let mut full = config.iter().filter(|node| reports.get(node) == Some(&true));
    full.next().copied().filter(|_| are_there && !have_room)
}

/// Returns a channel on which the log reports whether it has run out of room.
pub(crate) fn watch_log(log: &RaftLog) -> watch::Sender<bool> {
    let log_full = watch::Sender::new(false);
    let sender = log_full.clone();
    log.on_full_disk(Box::new(move |full| _ = sender.send_replace(full)));
    log_full
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacking_of(voters: u64, reports: &[(NodeId, bool)]) -> Option<NodeId> {
        lacking(&(1..=voters).collect(), &reports.iter().copied().collect())
    }

    #[test]
    fn space_is_lacking_where_more_of_it_would_make_a_majority() {
        assert_eq!(lacking_of(3, &[(1, false), (2, false), (3, true)]), None);
        assert_eq!(lacking_of(3, &[(1, false), (2, true), (3, true)]), Some(2));
        assert_eq!(lacking_of(3, &[(1, false), (3, true)]), Some(3), "one is down, one is full");
        assert_eq!(lacking_of(3, &[(3, true)]), None, "two are down");
        assert_eq!(lacking_of(1, &[(1, true)]), Some(1));
        assert_eq!(lacking_of(5, &[(1, false), (2, false), (3, false), (4, true)]), None);
    }
}
