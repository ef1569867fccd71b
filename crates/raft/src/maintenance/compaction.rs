//! Log compaction, which reclaims disk space. [`crate::write::disk_space`] describes what happens
//! while the disk is full.
//!
//! Space is reclaimed up to a log index `i` in four steps, each durable before the next begins:
//!
//! 1. Write a checkpoint of the state at `i`.
//! 2. Build a base file, a full snapshot of the state, at `i`.
//! 3. Register the base file with openraft as a snapshot.
//! 4. Purge the log up to `i`.
//!
//! A crash between two steps may leave unneeded files, but never loses data.
//!
//! After the encryption keys change, the same steps replace the files that use an old key,
//! regardless of free space: a new base file is built, and all log entries that it covers are
//! purged. `jeton_storage::encryption` describes which files a crash can leave behind.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::text::error_chain;
use jeton_storage::data_dir::files::STATE;
use jeton_storage::state::{OVERDUE_PERCENT, StateError, UnrepairedDamage};
use jeton_storage::{background, disk};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::base_permit::BasePermit;
use super::state_repair;
use crate::host::worker;
use crate::peer::parse_snapshot_index;
use crate::replica::Replica;
use crate::types::node_health::NodeHealth;
use crate::write::disk_space::{DiskFullPeriod, DiskSpace};

/// The interval at which the node checks whether a compaction is due.
const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum size of the log that is retained for a member that makes no progress. A member that
/// needs older entries receives the base file as a snapshot. The limit doesn't apply while a member
/// catches up, or a long transfer of one base file would be followed by the next.
const RETAINED_LOG_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// Target maximum for the size of the log written since the last base file. The size matters
/// because a new member has to replay all entries after the base file.
const REPLAYED_LOG_BYTES: u64 = 512 * 1024 * 1024;
/// Limits how often a very large base file is rewritten. Unless the disk is full, log growth makes
/// a new base file due only once the log has grown by at least the size of the current base file
/// divided by this number.
const REPLAYED_LOG_DIVISOR: u64 = 8;
/// A large base file is replaced before a learner receives it, if the next one is due, or if the
/// log has reached this share of its limit. A learner applies fewer changes faster than the leader
/// builds the file.
const TRANSFER_LOG_PERCENT: u64 = 50;
/// How long a manual compaction waits for the next log segment to be ready, and then for the
/// entries of the closed segment to be applied.
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);
const SEAL_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a compaction waits for openraft to adopt a new base file as its snapshot.
const SNAPSHOT_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Builds base files, and purges the log entries that they cover.
pub(crate) struct Compaction {
    replica: Arc<Replica>,
    disk_space: Arc<DiskSpace>,
    pub(crate) permit: BasePermit,
    /// The size of the smallest base file for which a member waits for the [`BasePermit`].
    permit_bytes_min: u64,
    /// Held during a repair of the state's files.
    repair_lock: tokio::sync::Mutex<()>,
    base_files_built: AtomicU64,
    /// The total time spent building base files, in microseconds.
    base_micros: AtomicU64,
}

/// What postpones or hastens a large base file.
#[derive(Clone, Copy)]
struct Demand {
    /// Whether this node lags behind the leader.
    is_lagging: bool,
    /// Whether a learner is about to receive the base file.
    has_transfer: bool,
}

impl Compaction {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        space: &Arc<DiskSpace>,
        permit_bytes_min: u64,
    ) -> Arc<Self> {
        let replica = Arc::clone(replica);
        let disk_space = Arc::clone(space);
        Arc::new(Self {
            replica,
            disk_space,
            permit: BasePermit::default(),
            permit_bytes_min,
            repair_lock: tokio::sync::Mutex::default(),
            base_files_built: 0.into(),
            base_micros: 0.into(),
        })
    }

    /// Returns the number of base files built since the start, and the total time spent.
    pub(crate) fn bases_built(&self) -> (u64, Duration) {
        let base_build_time = Duration::from_micros(self.base_micros.load(Ordering::Relaxed));
        (self.base_files_built.load(Ordering::Relaxed), base_build_time)
    }

    /// Monitors the disk space, builds a base file whenever one is due, and purges the log entries
    /// that the base file covers.
    pub(crate) async fn run(&self, is_lagging: impl Fn() -> bool) {
        let mut disk_full_period = DiskFullPeriod::default();
        let mut log_full = self.disk_space.watch_log_full();
        let base_requests = self.replica.peers().base_requests();
        self.disk_space.measure();

        loop {
            tokio::select! {
                biased;
                changed = log_full.changed() => if changed.is_err() { return },
                () = base_requests.requested() => {}
                () = tokio::time::sleep(COMPACTION_CHECK_INTERVAL) => {}
            }

            // A removed node receives no more entries, so there is nothing left to compact.
            if matches!(self.replica.health(), NodeHealth::Removed(_)) {
                return;
            }

            let transfers = base_requests.take();
            let demand = Demand { is_lagging: is_lagging(), has_transfer: !transfers.is_empty() };
            if let Err(error) = self.compact_or_repair(demand).await {
                let error = error_chain(&error);
                tracing::error!(
                    %error,
                    "the state can't be made durable: check the disk, and restart the node. \
                     If it can't repair its files then, replace it"
                );
                self.replica.fail("its state can't be made durable");
                // Shut down Raft, so that a node which can't write doesn't delay the other members.
                if let Err(error) = self.replica.raft().shutdown().await {
                    tracing::error!(%error, "consensus did not stop cleanly");
                }
                return;
            }

            if let Some(base) = self.replica.state().base() {
                for transfer in transfers {
                    // The transfer may have been cancelled meanwhile.
                    let _ = transfer.send(base.marker.index);
                }
            }

            self.finish_key_change().await;
            self.disk_space.measure();
            self.disk_space.update_full_state(&mut disk_full_period);
        }
    }

    /// After the encryption keys have changed, deletes the old keys as soon as no file needs them.
    async fn finish_key_change(&self) {
        let encryption_change =
            self.replica.disk().encryption().and_then(|encrypted| encrypted.change());
        if encryption_change.is_none_or(|change| change.is_complete()) {
            return;
        }

        let disk = Arc::clone(self.replica.disk());
        let finish = move || {
            let encryption_change = disk.encryption().and_then(|encrypted| encrypted.change());
            encryption_change.map_or(Ok(true), |change| change.finish())
        };
        match worker::run("jeton-keys", finish).await {
            Ok(Ok(true)) => tracing::info!("the change of encryption_keys is complete"),
            Ok(Ok(false)) => {}
            // The next periodic check tries again to remove the old encryption keys. Until that
            // succeeds, the status shows the key change as incomplete.
            Ok(Err(error)) => tracing::debug!(%error, "earlier keys can't be removed yet"),
            Err(error) => tracing::debug!(%error, "earlier keys can't be removed yet"),
        }
    }

    /// Returns whether any log entry that the base file doesn't cover was written without the
    /// current encryption key. Such an entry can be purged only after a new base file has been
    /// built.
    fn log_uses_old_key(&self) -> bool {
        let Some(last_outdated) = self.replica.log().outdated_upto() else { return false };
        self.replica.state().base().is_none_or(|base| base.marker.index < last_outdated)
    }

    /// Reads all files of the state, repairs them, and returns the damage that remains.
    pub(super) async fn repair_state(&self) -> io::Result<Option<UnrepairedDamage>> {
        let _repairing = self.repair_lock.lock().await;
        state_repair::verify_and_repair(&self.replica).await
    }

    /// Runs a compaction if one is due, and repairs any damaged file that the compaction or another
    /// task has detected. Fails if the damage remains, because the log and the changes in memory
    /// would grow forever.
    async fn compact_or_repair(&self, demand: Demand) -> io::Result<()> {
        let result = self.compact_if_due(demand).await;
        // `needs_repair` alone is not enough: another task may have repaired the file since the
        // compaction failed, and that failure must not be fatal.
        let failed_on_damage = result.as_ref().is_err_and(is_damage);
        let state = self.replica.state();
        if state.check().is_err() || !(failed_on_damage || state.needs_repair()) {
            return result;
        }

        match self.repair_state().await? {
            None => Ok(()),
            Some(UnrepairedDamage::Base(error) | UnrepairedDamage::Redo(error)) => {
                Err(io::Error::other(error))
            }
        }
    }

    async fn compact_if_due(&self, demand: Demand) -> io::Result<()> {
        // Checkpoints are written by a background thread. Fail if an error has stopped that thread.
        self.replica.state().check().map_err(io::Error::other)?;

        self.purge().await?;
        self.maintain_base().await?;
        if !self.is_time_for_base(demand) {
            return Ok(());
        }

        let build_result = self.build_base_and_purge_log().await;
        self.permit.release();
        match build_result {
            // A full disk is not fatal, and the storage layer has already logged it.
            Err(error) if disk::is_full(&error) => Ok(()),
            other => other,
        }
    }

    /// Returns whether to build a base file now. A base file is due when the log or the changes in
    /// memory have grown enough since the previous base file, and earlier if the disk is full.
    ///
    /// A large base file is postponed until this node has caught up with the leader and holds the
    /// [`BasePermit`], unless the file is overdue, the disk is full, or a learner waits for it.
    fn is_time_for_base(&self, demand: Demand) -> bool {
        let config = self.replica.config();
        let log = self.replica.log();
        let state = self.replica.state();

        let (base_index, base_bytes) =
            state.base().map_or((0, 0), |base| (base.marker.index, base.bytes));
        // The log may grow by the size of the base file, up to `REPLAYED_LOG_BYTES`. For a very
        // large base file, the limit is a fixed fraction of its size instead.
        let log_bytes_max =
            base_bytes.min(REPLAYED_LOG_BYTES).max(base_bytes / REPLAYED_LOG_DIVISOR);
        let threshold = if log.is_disk_full() {
            log.oldest_segment_bytes()
        } else {
            config.base_bytes_min.max(log_bytes_max)
        };

        let log_due_percent = log.bytes_since(base_index) * 100 / threshold.max(1);
        let due_percent = state.base_due_percent().max(log_due_percent as usize);
        let is_large = base_bytes >= self.permit_bytes_min;
        let is_replay_long = log_due_percent >= TRANSFER_LOG_PERCENT || due_percent >= 100;
        if demand.has_transfer && is_large && is_replay_long {
            tracing::info!(due_percent, "building a new base file for a learner");
            return true;
        }

        if log_due_percent < 100 && !state.wants_base() && !self.log_uses_old_key() {
            self.permit.release();
            return false;
        }

        // If this node lags behind the leader, it catches up before it writes a large base file.
        // Release the permit, so that another member can write its base file meanwhile.
        if demand.is_lagging {
            self.permit.release();
        }

        if !is_large {
            return true;
        }
        if !demand.is_lagging && self.permit.try_acquire() {
            return true;
        }

        // Don't wait for the permit if the disk is full, or if the base file is overdue.
        log.is_disk_full() || state.disk_full() || due_percent >= OVERDUE_PERCENT
    }

    /// Does pending background work on a large base file: writes its index file, or verifies a part
    /// that wasn't read at startup.
    async fn maintain_base(&self) -> io::Result<()> {
        let state = self.replica.state().clone();
        if !state.base_needs_maintenance() {
            return Ok(());
        }

        let maintain = move || {
            background::lower_priority();
            state.maintain_base()
        };
        match worker::run("jeton-index", maintain).await? {
            Err(error) if !error.is_disk_full() => Err(io::Error::other(error)),
            _ => Ok(()),
        }
    }

    /// Builds a base file, and deletes the files with older rows and log entries, so that erased
    /// data disappears from the disk. Log entries that lagging members still need are kept until
    /// those members have caught up.
    pub(crate) async fn rebase_and_forget(&self) -> io::Result<()> {
        self.replace_log_by_base().await?;
        let replica = Arc::clone(&self.replica);
        worker::run("jeton-forget", move || remove_older_files(&replica)).await?
    }

    /// Purges all current log segments, also those that lagging members need. Those members receive
    /// the new base file instead.
    pub(super) async fn purge_damaged_log(&self) -> io::Result<()> {
        self.replace_log_by_base().await?;
        let Some(base) = self.replica.state().base() else { return Ok(()) };
        let purge_result = self.replica.raft().trigger().purge_log(base.marker.index).await;
        purge_result.map_err(|error| io::Error::other(error.to_string()))
    }

    /// Builds a base file that covers all current log segments, and purges those that no lagging
    /// member needs.
    async fn replace_log_by_base(&self) -> io::Result<()> {
        // Close the current log segment, because only whole segments can be deleted.
        let log = self.replica.log();
        let deadline = Instant::now() + SEAL_TIMEOUT;
        while !log.can_seal() && !log.is_disk_full() && Instant::now() < deadline {
            tokio::time::sleep(SEAL_POLL_INTERVAL).await;
        }
        if !log.can_seal() {
            tracing::warn!("the log has no next segment yet: old entries stay in the current one");
        }

        let (sender, seal_rx) = oneshot::channel();
        log.seal(Box::new(move |outcome| drop(sender.send(outcome))));
        seal_rx.await.map_err(io::Error::other)?.map_err(io::Error::other)?;

        // The closed segment can be deleted only if the base file covers its last entry, so wait
        // until that entry is applied.
        let last_index = log.state().last;
        let waiter = self.replica.raft().wait(Some(SEAL_TIMEOUT));
        if waiter
            .applied_index_at_least(last_index, "the sealed entries are applied")
            .await
            .is_err()
        {
            tracing::warn!("entries are not applied yet: their segment stays until the next base");
        }

        self.build_base_and_purge_log().await
    }

    /// Builds a base file, and purges the log entries that the file covers.
    pub(crate) async fn build_base_and_purge_log(&self) -> io::Result<()> {
        let _claim = self.permit.claim();
        let started_at = Instant::now();
        let previous_base = self.replica.state().base();
        let build_result = match self.replica.machine().build_base().await {
            // The disk has no space for a new checkpoint. Build the base file from the previous
            // checkpoint instead. That frees disk space for the next checkpoint.
            Err(error) if disk::is_full(&error) => {
                self.replica.machine().build_base_from_checkpoint().await
            }
            other => other,
        };
        let was_built = build_result?;
        if !was_built {
            return Ok(());
        }
        let Some(base) = self.replica.state().base() else { return Ok(()) };

        if previous_base.as_ref() != Some(&base) {
            let micros = u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.base_micros.fetch_add(micros, Ordering::Relaxed);
            self.base_files_built.fetch_add(1, Ordering::Relaxed);
        }

        // openraft purges only entries that a snapshot covers, so register the base file as a
        // snapshot.
        let to_io_error = |error: openraft::errors::Fatal<_>| io::Error::other(error.to_string());
        self.replica.raft().trigger().snapshot().await.map_err(to_io_error)?;
        let waiter = self.replica.raft().wait(Some(SNAPSHOT_REGISTRATION_TIMEOUT));
        let snapshot_registered = waiter.metrics(
            |metrics| metrics.snapshot.is_some_and(|id| id.index() >= base.marker.index),
            "openraft notices the base",
        );
        if snapshot_registered.await.is_err() {
            return Ok(());
        }

        self.purge().await
    }

    /// Purges the log entries that the base file covers, except those retained for lagging members.
    async fn purge(&self) -> io::Result<()> {
        let Some(base) = self.replica.state().base() else { return Ok(()) };
        let purge_index = self.purge_upto(base.marker.index);
        if self.replica.log().state().first.is_none_or(|first| first > purge_index) {
            return Ok(());
        }
        let purge_result = self.replica.raft().trigger().purge_log(purge_index).await;
        purge_result.map_err(|error| io::Error::other(error.to_string()))
    }

    /// Returns the index up to which the log may be purged. A leader retains some entries for
    /// lagging members.
    fn purge_upto(&self, base: u64) -> u64 {
        // Entries with an old encryption key are never retained. Lagging members receive the base
        // file as a snapshot instead.
        if self.replica.log().outdated_upto().is_some() {
            return base;
        }

        let replication = self.replica.raft().metrics().borrow_watched().replication.clone();
        let Some(replication) = replication else { return base };
        let affordable_bytes = self.affordable_log_bytes();

        // Keep the entries that a member has not received yet, as far as they fit into its limit.
        let mut purge_index = base;
        for (node, acknowledged) in replication {
            let match_index = acknowledged.map_or(0, |id| id.index());
            let acknowledgements = self.replica.peers().acknowledgements();
            let is_catching_up = acknowledgements.sample_progress(node, match_index);
            let retained_bytes = if is_catching_up {
                affordable_bytes
            } else {
                affordable_bytes.min(RETAINED_LOG_BYTES_MAX)
            };
            let first_retained = self.replica.log().first_within(retained_bytes);
            purge_index = purge_index.min(match_index.max(first_retained.saturating_sub(1)));
        }
        purge_index
    }

    /// Returns how many bytes of log may be retained for lagging members: half of the available
    /// space.
    fn affordable_log_bytes(&self) -> u64 {
        let Ok(free) = self.replica.disk().free_bytes(&self.replica.config().data_dir) else {
            return RETAINED_LOG_BYTES_MAX;
        };
        let free =
            free.saturating_sub(self.replica.state().reserved_disk_bytes().load(Ordering::Acquire));
        // The space that the log already occupies counts as available.
        free.saturating_add(self.replica.log().bytes_since(0)) / 2
    }
}

fn is_damage(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause.is_some_and(StateError::is_damage)
}

/// Deletes the state files that are older than the base file, and the partial files of interrupted
/// snapshot transfers.
fn remove_older_files(replica: &Replica) -> io::Result<()> {
    let Some(base) = replica.state().base() else { return Ok(()) };
    let dir = replica.config().data_dir.join(STATE);
    for name in replica.disk().list(&dir)? {
        // Keep a partial snapshot that is newer than the base file: it may be about to be
        // installed.
        if name.ends_with(".part")
            && parse_snapshot_index(&name).is_some_and(|index| index <= base.marker.index)
        {
            disk::remove_if_exists(replica.disk().as_ref(), &dir.join(name))?;
        }
    }

    replica.state().remove_older_files().map_err(io::Error::other)
}
