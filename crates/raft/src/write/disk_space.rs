//! The free space of the cluster's disks, and which commands are refused while there is too little.
//!
//! The log and the checkpoints leave enough free space for the next snapshot (base) file, because
//! space is only reclaimed by writing one. A disk counts as full when they can't grow any further:
//!
//! | full disk | effect |
//! |---|---|
//! | the leader's | it accepts only revocations, and hands over to a voter that has space |
//! | enough voters' to prevent a quorum | the leader accepts only revocations |
//! | a follower's | it accepts entries until its log is full except for a reserve; then it lags |
//!
//! The holders of locks get a small part of the room that remains for revocations.
//!
//! No node stops, and reads continue. Normal operation resumes once space is available.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::health::ProblemKind;
use jeton_storage::log::RaftLog;
use tokio::sync::watch;
use tokio::time::Instant;

use super::command_queue::{PendingCommand, Purpose};
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::alarm::Alarm;
use crate::types::errors::ProposeError;
use crate::types::leadership::is_majority;

/// How long a disk must stay full before the node concludes that purging the log won't help.
const DISK_FULL_CONFIRM_DELAY: Duration = Duration::from_secs(2);
/// Minimum interval between log messages about a disk that repeatedly fills up.
const DISK_FULL_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// The number of log segments for which a disk should have room, in addition to twice the size of
/// the next base file. With less free space, the node reports that its disk is low.
const HEADROOM_SEGMENTS: u64 = 4;
/// While a disk is full, the holders of locks may write this fraction of a log segment.
const HOLDER_ROOM_DIVISOR: u64 = 64;

/// Since when this node's disk has been full, and when that was last logged.
#[derive(Default)]
pub(crate) struct DiskFullPeriod {
    full_since: Option<Instant>,
    logged_at: Option<Instant>,
    /// True from when the node logs that its disk is full until it logs that space is available
    /// again.
    is_logged: bool,
}

/// Tracks the free disk space of this node and the other members.
pub(crate) struct DiskSpace {
    replica: Arc<Replica>,
    /// Whether the disk lacks the space for the next segment of this node's log.
    log_full: watch::Sender<bool>,
    /// Free bytes on this node's disk at the last check; `u64::MAX` if unknown.
    free_bytes: AtomicU64,
    /// Whether this node's disk is full, and purging old log entries has not freed enough space.
    full: AtomicBool,
    /// The id of a voter whose full disk prevents a quorum for writes, or 0 if there is none.
    blocking_voter: AtomicU64,
    /// The size of the commands that holders of locks have written since a disk became full.
    holder_bytes: AtomicU64,
}

impl DiskSpace {
    /// Creates the tracker. `log_full` is the channel that [`watch_log`] returns.
    pub(crate) fn new(replica: &Arc<Replica>, log_full: watch::Sender<bool>) -> Arc<Self> {
        let free_bytes = u64::MAX.into();
        let full = false.into();
        let blocking_voter = 0.into();
        Arc::new(Self {
            replica: Arc::clone(replica),
            log_full,
            free_bytes,
            full,
            blocking_voter,
            holder_bytes: 0.into(),
        })
    }

    /// Returns a receiver whose value is true while the log is out of disk space.
    pub(crate) fn watch_log_full(&self) -> watch::Receiver<bool> {
        self.log_full.subscribe()
    }

    /// Returns the free bytes on this node's disk, or `None` if they are unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        match self.free_bytes.load(Ordering::Relaxed) {
            u64::MAX => None,
            free_bytes => Some(free_bytes),
        }
    }

    /// Returns whether this node's disk is full, and purging old log entries has not freed enough
    /// space.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Records the members' recent reports on whether their disks are full.
    pub(crate) fn record_reports(
        &self,
        is_full_by_node: &BTreeMap<NodeId, bool>,
        voter_sets: &[BTreeSet<NodeId>],
    ) {
        let blocking_voter =
            voter_sets.iter().find_map(|config| find_blocking_voter(config, is_full_by_node));
        self.blocking_voter.store(blocking_voter.unwrap_or(0), Ordering::Release);
    }

    /// Returns an error if this node leads and must refuse the command, because its own disk is
    /// full or no majority has space.
    ///
    /// Revocations are accepted as long as they fit into the log's last segment. The sweeps that
    /// later delete the revoked rows are refused: a node with a full disk can't write checkpoints,
    /// so the swept rows would fill its memory until it stops applying entries.
    pub(super) fn disk_full_error(&self, pending: &PendingCommand) -> Option<ProposeError> {
        let node = self.full_disk_node()?;
        if !self.replica.is_leader() {
            return None;
        }
        let is_entitled = match Purpose::new(&pending.command) {
            Purpose::Revocation => true,
            Purpose::Lease => self.take_holder_room(pending.bytes),
            _ => false,
        };
        let must_refuse = !is_entitled || !self.replica.log().has_capacity(pending.bytes);
        must_refuse.then_some(ProposeError::DiskFull { node })
    }

    /// Counts `bytes` against the room of lock holders. Returns `false` if they don't fit.
    fn take_holder_room(&self, bytes: usize) -> bool {
        let room = self.replica.config().segment_bytes / HOLDER_ROOM_DIVISOR;
        let add = |used: u64| Some(used + bytes as u64).filter(|total| *total <= room);
        self.holder_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }

    /// Whether this node lacks the disk space to extend its log.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.replica.log().is_disk_full() || self.is_full()
    }

    /// Returns the node whose full disk prevents writes. That is this node or, if this node is the
    /// leader, possibly another voter.
    pub(crate) fn full_disk_node(&self) -> Option<NodeId> {
        if self.is_out_of_space() {
            return Some(self.replica.id());
        }
        let blocking_voter = self.blocking_voter.load(Ordering::Acquire);
        (blocking_voter != 0 && self.replica.is_leader()).then_some(blocking_voter)
    }

    /// Measures and stores the free space on the data directory's disk.
    pub(crate) fn measure(&self) {
        // Unknown free space counts as enough.
        let free_bytes =
            self.replica.disk().free_bytes(&self.replica.config().data_dir).unwrap_or(u64::MAX);
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
    }

    /// Updates the disk-full flag, and logs its changes.
    pub(crate) fn update_full_state(&self, period: &mut DiskFullPeriod) {
        if self.full_disk_node().is_none() {
            self.holder_bytes.store(0, Ordering::Relaxed);
        }

        let is_full = self.replica.log().is_disk_full() || self.replica.state().disk_full();
        if is_full {
            let full_since = period.full_since.get_or_insert_with(Instant::now);
            if full_since.elapsed() < DISK_FULL_CONFIRM_DELAY {
                return;
            }
        } else {
            period.full_since = None;
        }

        if self.full.swap(is_full, Ordering::AcqRel) == is_full {
            return;
        }

        // The flag has changed. Log a recovery only if the full disk was logged, too.
        if !is_full {
            if std::mem::take(&mut period.is_logged) {
                tracing::info!("the disk has free space again");
            }
        } else if period.logged_at.is_none_or(|at| at.elapsed() >= DISK_FULL_LOG_INTERVAL) {
            period.logged_at = Some(Instant::now());
            period.is_logged = true;

            let config = self.replica.config();
            let dir = config.data_dir.display();
            let needed_bytes = self.next_segment_space();
            let free_mib = self.replica.disk().free_bytes(&config.data_dir).unwrap_or(0) >> 20;
            let needed_mib = (needed_bytes >> 20) + 1;
            tracing::error!(%dir, free_mib, needed_mib, "the disk is full: this node serves reads \
                and revocations until there is free space");
        }
    }

    /// The free space below which this node reports [`ProblemKind::DiskLow`].
    pub(crate) fn needed_space(&self) -> u64 {
        2 * self.replica.state().reserved_disk_bytes().load(Ordering::Relaxed)
            + HEADROOM_SEGMENTS * self.replica.config().segment_bytes
    }

    /// Returns how many more bytes must be free to exceed [`Self::needed_space`] by a quarter. See
    /// [`crate::Node::lacking_space`].
    pub(crate) fn lacking_space(&self) -> u64 {
        let needed_bytes = self.needed_space();
        (needed_bytes + needed_bytes / 4).saturating_sub(self.free_bytes.load(Ordering::Relaxed))
    }

    /// Returns a problem if the disk is too full for the log to grow, but the log hasn't tried yet.
    pub(crate) fn no_space_problem(&self) -> Option<Alarm> {
        if self.is_out_of_space() || self.free_bytes()? >= self.next_segment_space() {
            return None;
        }
        let description = "its disk is too full for the next segment of its log".to_owned();
        Some(Alarm::new(ProblemKind::DiskFull, description))
    }

    /// The free space without which the log gets no new segment.
    fn next_segment_space(&self) -> u64 {
        self.replica.config().segment_bytes
            + self.replica.state().reserved_disk_bytes().load(Ordering::Acquire)
    }

    /// Returns a problem report if free space is low.
    pub(crate) fn low_space_problem(&self) -> Option<Alarm> {
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        let needed_bytes = self.needed_space();
        if free_bytes >= needed_bytes {
            return None;
        }

        let description = match free_bytes {
            0 => "its disk has no space or no inodes left".to_owned(),
            _ => format!("its disk has {} MiB left", free_bytes >> 20),
        };
        let advice = format!("make sure that {} MiB are free", needed_bytes >> 20);
        Some(Alarm::new(ProblemKind::DiskLow, description).with_advice(&advice))
    }
}

/// If too many voters have a full disk for a majority to accept writes, returns one of those
/// voters. Returns `None` if a majority has space, or if fewer than a majority have reported on
/// their disks.
fn find_blocking_voter(
    config: &BTreeSet<NodeId>,
    reports: &BTreeMap<NodeId, bool>,
) -> Option<NodeId> {
    let quorum_has_reported = is_majority(config, |node| reports.contains_key(node));
    let quorum_has_space = is_majority(config, |node| reports.get(node) == Some(&false));
    if !quorum_has_reported || quorum_has_space {
        return None;
    }
    config.iter().copied().find(|node| reports.get(node) == Some(&true))
}

/// Returns a channel on which the log reports whether it has run out of disk space.
pub(crate) fn watch_log(log: &RaftLog) -> watch::Sender<bool> {
    let log_full = watch::Sender::new(false);
    let sender = log_full.clone();
    log.on_full_disk(Box::new(move |full| _ = sender.send_replace(full)));
    log_full
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocking_voter_among(voters: u64, reports: &[(NodeId, bool)]) -> Option<NodeId> {
        find_blocking_voter(&(1..=voters).collect(), &reports.iter().copied().collect())
    }

    #[test]
    fn full_disk_is_reported_only_if_it_prevents_a_quorum() {
        assert_eq!(blocking_voter_among(3, &[(1, false), (2, false), (3, true)]), None);
        assert_eq!(blocking_voter_among(3, &[(1, false), (2, true), (3, true)]), Some(2));
        assert_eq!(
            blocking_voter_among(3, &[(1, false), (3, true)]),
            Some(3),
            "one is down, one is full"
        );
        assert_eq!(blocking_voter_among(3, &[(3, true)]), None, "two are down");
        assert_eq!(blocking_voter_among(1, &[(1, true)]), Some(1));
        assert_eq!(blocking_voter_among(5, &[(1, false), (2, false), (3, false), (4, true)]), None);
    }
}
