//! The disks of a cluster: how space is reclaimed, and which commands are refused while there is
//! too little.
//!
//! Space is reclaimed in this order, each step durable before the next: write a checkpoint (state
//! up to `i`), build a base (file up to `i`), report it to openraft, purge the log up to `i`. A
//! crash between any two steps leaves more on disk than needed, never less.
//!
//! The log and the checkpoints leave enough free space for the next base, since without it no space
//! is ever reclaimed. When they can't go on:
//!
//! | full disk | effect |
//! |---|---|
//! | the leader's | it accepts only revocations, and hands over to a voter that has room |
//! | so many voters' that the others are no majority | the leader accepts only revocations |
//! | a follower's | it accepts entries until its log is full except for a reserve; then it lags |
//!
//! No node stops for this, and reads continue. All of it ends automatically when there is room.
//!
//! After a change of keys, files that are encrypted otherwise go the same way, however much room
//! there is: a new base, then a purge of all log behind it. `jeton_storage::encryption` describes
//! what a crash leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jeton_storage::disk;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::host::worker;
use crate::replica::quorum::is_majority;
use crate::types::NodeId;
use crate::types::errors::ProposeError;
use crate::types::leadership::Health;
use crate::write::Engine;
use crate::write::command_queue::{Waiting, is_urgent};

/// How often the storage is checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// If a disk is full for this long, purging does not help.
const FULL_FOR_GOOD: Duration = Duration::from_secs(2);
/// Largest log that is kept for members that are behind; less if the disk has not twice as much
/// room for it. A member that needs older entries receives the base instead.
const LAGGARDS_LOG_BYTES: u64 = 1024 * 1024 * 1024;

/// If a disk alternates between full and not full, this is logged at most this often.
const LOG_EVERY: Duration = Duration::from_secs(600);

/// Since when this node's disk has been full, and when that was last logged.
#[derive(Default)]
struct Fullness {
    since: Option<Instant>,
    logged_at: Option<Instant>,
    /// That the disk is full was logged, but not yet that it no longer is.
    said: bool,
}

/// The free space of this node and its members.
#[derive(Default)]
pub(crate) struct Space {
    /// Whether the disk has no room for the next segment of this node's log.
    pub(crate) log_full: watch::Sender<bool>,
    /// Free bytes on this node's disk at the last check.
    pub(crate) free: AtomicU64,
    /// This node's disk is full, and purging did not help.
    full: AtomicBool,
    /// A voter whose full disk prevents a majority; 0: none.
    lacking: AtomicU64,
}

impl Space {
    /// Free bytes on this node's disk; `None`: unknown.
    pub(crate) fn free(&self) -> Option<u64> {
        Some(self.free.load(Ordering::Relaxed)).filter(|free| *free != u64::MAX)
    }

    /// Whether this node's disk is full, and purging did not help.
    pub(crate) fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// Takes the members' recent reports on whether their disks are full.
    pub(crate) fn note_reports(&self, full: &BTreeMap<NodeId, bool>, configs: &[BTreeSet<NodeId>]) {
        let lacking = configs.iter().find_map(|config| lacking(config, full));
        self.lacking.store(lacking.unwrap_or(0), Ordering::Release);
    }
}

/// Returns a voter with a full disk if the voters with room are no majority, but would be one
/// together with those whose disks are full. If too few voters report at all, space is not the
/// cause.
fn lacking(config: &BTreeSet<NodeId>, reports: &BTreeMap<NodeId, bool>) -> Option<NodeId> {
    let are_there = is_majority(config, |node| reports.contains_key(node));
    let have_room = is_majority(config, |node| reports.get(node) == Some(&false));
    let mut full = config.iter().filter(|node| reports.get(node) == Some(&true));
    full.next().copied().filter(|_| are_there && !have_room)
}

impl Engine {
    /// Returns the error if a command must be refused for lack of space: a leader has to find room
    /// for it on a majority's disks. Revocations may use the rest of the log's last segment. Their
    /// sweeps may not: all that they mark would stay in the memory of nodes that can't write
    /// checkpoints, and full memory stops applying.
    pub(crate) fn refused_for_space(&self, waiting: &Waiting) -> Option<ProposeError> {
        let node = self.short_of_space().filter(|_| self.leadership.borrow().leads())?;
        let refused = !is_urgent(&waiting.command) || !self.log.has_room(waiting.bytes);
        refused.then_some(ProposeError::DiskFull { node })
    }

    /// Refuses the commands of a batch for which there is no room, since the disk has filled up
    /// after they arrived. Returns the others.
    pub(crate) fn with_room(&self, batch: Vec<Waiting>) -> Vec<Waiting> {
        if self.short_of_space().is_none() {
            return batch;
        }
        let mut left = Vec::with_capacity(batch.len());
        for waiting in batch {
            match self.refused_for_space(&waiting) {
                Some(error) => self.answer(waiting, Err(error)),
                None => left.push(waiting),
            }
        }
        left
    }

    pub(crate) fn short_of_own_space(&self) -> bool {
        self.log.full() || self.space.is_full()
    }

    /// The node whose full disk prevents writes: this one or, if this node leads, a voter.
    pub(crate) fn short_of_space(&self) -> Option<NodeId> {
        if self.short_of_own_space() {
            return Some(self.id);
        }
        let lacking = self.space.lacking.load(Ordering::Acquire);
        (lacking != 0 && self.leadership.borrow().leads()).then_some(lacking)
    }

    /// Watches the storage, builds bases when they are due, and purges the log.
    pub(crate) async fn run_storage(self: Arc<Self>) {
        let mut full = Fullness::default();
        let mut log_full = self.space.log_full.subscribe();
        self.look_at_disk();
        loop {
            tokio::select! {
                biased;
                changed = log_full.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            // Consensus has stopped: nothing is added any more.
            if matches!(*self.health.borrow(), Health::Removed(_)) {
                return;
            }
            if let Err(error) = self.tidy_storage().await {
                tracing::error!(%error, "the state can't be made durable");
                self.health.send_replace(Health::Failed("its state can't be made durable".into()));
                // A node that can't write must not delay the others: it stops taking part.
                if let Err(error) = self.raft.shutdown().await {
                    tracing::error!(%error, "consensus did not stop cleanly");
                }
                return;
            }
            self.finish_encryption().await;
            self.look_at_disk();
            self.judge_space(&mut full);
        }
    }

    /// After a change of keys, removes the earlier ones as soon as no file needs them.
    async fn finish_encryption(&self) {
        let change = self.disk.encryption().and_then(|encrypted| encrypted.change());
        if change.is_none_or(|change| change.is_complete()) {
            return;
        }
        let disk = Arc::clone(&self.disk);
        let finish = move || {
            let change = disk.encryption().and_then(|encrypted| encrypted.change());
            change.map_or(Ok(true), |change| change.finish())
        };
        match worker::run("jeton-keys", finish).await {
            Ok(Ok(true)) => tracing::info!("the change of encryption_keys is complete"),
            Ok(Ok(false)) => {}
            // Tried again a second later. The status shows that it is not complete.
            Ok(Err(error)) => tracing::debug!(%error, "earlier keys can't be removed yet"),
            Err(error) => tracing::debug!(%error, "earlier keys can't be removed yet"),
        }
    }

    /// Whether log is left that is encrypted otherwise than new entries, and that no base contains.
    fn log_is_outdated(&self) -> bool {
        self.log.outdated_upto() > self.state.base().map(|base| base.marker.index)
    }

    fn look_at_disk(&self) {
        // Unknown free space counts as enough.
        let free = self.disk.free(&self.config.data_dir).unwrap_or(u64::MAX);
        self.space.free.store(free, Ordering::Relaxed);
    }

    /// Logs when the disk stays full, and when it has room again.
    fn judge_space(&self, full: &mut Fullness) {
        if !self.log.full() && !self.state.disk_full() {
            full.since = None;
        } else if full.since.get_or_insert_with(Instant::now).elapsed() < FULL_FOR_GOOD {
            return;
        }
        let is_full = full.since.is_some();
        if self.space.full.swap(is_full, Ordering::AcqRel) == is_full {
            return;
        }
        if !is_full {
            if std::mem::take(&mut full.said) {
                tracing::info!("the disk has room again");
            }
        } else if full.logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            (full.logged_at, full.said) = (Some(Instant::now()), true);
            let dir = self.config.data_dir.display();
            let needed = self.config.segment_bytes + self.state.left_free().load(Ordering::Acquire);
            let free_mib = self.disk.free(&self.config.data_dir).unwrap_or(0) >> 20;
            let needed_mib = (needed >> 20) + 1;
            tracing::error!(%dir, free_mib, needed_mib, "the disk is full: this node serves reads \
                and revocations until there is room");
        }
    }

    async fn tidy_storage(&self) -> io::Result<()> {
        // Checkpoints run on a thread of the storage, which keeps the error that stops them.
        self.state.check().map_err(io::Error::other)?;
        self.purge().await?;
        // A new base is worth writing once the log since the last one, or the memory, outweighs it.
        // Earlier if the log needs the room.
        let (base, bytes) =
            self.state.base().map_or((0, 0), |base| (base.marker.index, base.bytes));
        let worth = match self.log.full() {
            true => self.config.segment_bytes,
            false => self.config.base_bytes_min.max(bytes),
        };
        let wanted = self.state.wants_base() || self.log_is_outdated();
        if self.log.bytes_since(base) < worth && !wanted {
            return Ok(());
        }
        match self.rebase().await {
            // The log or the state has logged it.
            Err(error) if disk::is_full(&error) => Ok(()),
            other => other,
        }
    }

    /// Builds a base and purges the log behind it.
    pub(crate) async fn rebase(&self) -> io::Result<()> {
        let (began, before) = (Instant::now(), self.state.base());
        let built = match self.machine.build_base().await {
            // A base of the last checkpoint makes room for the next one.
            Err(error) if disk::is_full(&error) => self.machine.build_base_of_checkpoint().await,
            other => other,
        };
        let Some(base) = self.state.base().filter(|_| matches!(built, Ok(true))) else {
            return built.map(drop);
        };
        if before.as_ref() != Some(&base) {
            let micros = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.counters.base_micros.fetch_add(micros, Ordering::Relaxed);
            self.counters.bases.fetch_add(1, Ordering::Relaxed);
        }
        let stopped = |error: openraft::errors::Fatal<_>| io::Error::other(error.to_string());
        self.raft.trigger().snapshot().await.map_err(stopped)?;
        let seen = self.raft.wait(Some(Duration::from_secs(30)));
        let noticed = seen.metrics(
            |metrics| metrics.snapshot.is_some_and(|id| id.index() >= base.marker.index),
            "openraft notices the base",
        );
        if noticed.await.is_err() {
            return Ok(());
        }
        self.purge().await
    }

    /// Purges the part of the log that neither the state nor a member needs.
    async fn purge(&self) -> io::Result<()> {
        let Some(base) = self.state.base() else { return Ok(()) };
        let upto = self.purge_upto(base.marker.index);
        if self.log.state().first.is_none_or(|first| first > upto) {
            return Ok(());
        }
        let purged = self.raft.trigger().purge_log(upto).await;
        purged.map_err(|error| io::Error::other(error.to_string()))
    }

    /// As leader, keeps some log for members that lag. Otherwise everything up to the base may go.
    fn purge_upto(&self, base: u64) -> u64 {
        // Members that lag receive the base instead.
        if self.log.outdated_upto().is_some() {
            return base;
        }
        let slowest = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let Some(replication) = &metrics.replication else { return base };
            replication.values().map(|id| id.as_ref().map_or(0, |id| id.index())).min()
        };
        let Some(slowest) = slowest else { return base };
        let kept_from = self.log.first_within(self.laggards_log_bytes());
        base.min(slowest.max(kept_from.saturating_sub(1)))
    }

    /// Half of the room that is available for the log, at most.
    fn laggards_log_bytes(&self) -> u64 {
        let free = self.disk.free(&self.config.data_dir).unwrap_or(u64::MAX);
        let free = free.saturating_sub(self.state.left_free().load(Ordering::Acquire));
        LAGGARDS_LOG_BYTES.min(free.saturating_add(self.log.bytes_since(0)) / 2)
    }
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
