//! The thread that owns the login history's files.
//!
//! It wakes up for each job, such as a query, and at least once a second. Each time, it writes the
//! queued events, applies the queued erasures, answers the job, and then compacts for a short time.
//!
//! An *erasure* removes the events of one subject (user). Their bytes stay in the files until a
//! *compaction* rewrites those files.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs};
use jeton_core::personal_data::Erasure;
use jeton_raft::Clock;
use jeton_storage::disk::Disk;
use jeton_storage::history;
use tracing::warn;

use super::compactor::Compactor;
use super::secrets::HistoryKeys;
use super::subject::{erase, find_events};
use super::writer::BlockWriter;
use super::{HistoryQuery, HistoryResult, Job, PendingChanges, WriterQueue};

/// How often new events are written.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// While a compaction is in progress, how long the history thread waits for other jobs before it
/// continues compacting.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Backoff after a failed erasure.
const ERASE_BACKOFF: DurationMs = DurationMs::from_secs(60);

/// The configuration and shared state of the history thread.
#[derive(Clone)]
pub(super) struct HistoryThread {
    /// The time from which this process has been recording events.
    pub(super) recording_since: UnixMs,
    pub(super) dir: PathBuf,
    pub(super) retention_days: u64,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<WriterQueue>,
}

impl HistoryThread {
    /// Opens the history, and serves jobs until it is closed.
    pub(super) fn run(
        self,
        disk: &Arc<dyn Disk>,
        inbox: &Receiver<Job>,
        space_shortfall: Box<dyn Fn() -> u64 + Send>,
    ) {
        let mut store =
            history::HistoryStore::new(self.dir.clone(), self.retention_days, space_shortfall);
        let history_keys = match self.load_keys(disk, &store) {
            Ok(history_keys) => history_keys,
            Err(error) => return warn!(%error, "the history of logins can't be started"),
        };
        // Ignore an error here. Each write opens today's files again, and logs the error if it
        // persists.
        let _ = store.open_today(self.recording_since);

        let history = OpenHistory {
            store,
            history_keys,
            writer: BlockWriter::new(self.recording_since),
            compactor: Compactor::new(),
            seen_lost_count: 0,
            is_failing: false,
            must_clear: false,
            erase_not_before: UnixMs(0),
            thread: self,
        };
        history.serve(inbox);
    }

    /// Reads the history's keys. If that fails, removes the stored history and creates new keys,
    /// because without its keys a history can't be queried, and subjects can't be erased from it.
    fn load_keys(
        &self,
        disk: &Arc<dyn Disk>,
        store: &history::HistoryStore,
    ) -> io::Result<HistoryKeys> {
        let stored_days = store.recover().and_then(|()| store.span(self.recording_since));
        match stored_days.and_then(|stored_days| HistoryKeys::read(disk, &self.dir, stored_days)) {
            Ok(keys) => return Ok(keys),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!(%error, "the history of logins can't be opened: starting an empty one");
            }
        }

        if disk.exists(&self.dir)? {
            // Remove only the contents, because the directory itself may be a symlink or a
            // mount point.
            for name in disk.list(&self.dir)? {
                let path = self.dir.join(name);
                disk.remove(&path).or_else(|_| disk.remove_dir_all(&path))?;
            }
        }
        HistoryKeys::create(disk, &self.dir)
    }
}

/// The history's open files, and what the thread remembers between two wake-ups.
struct OpenHistory {
    thread: HistoryThread,
    store: history::HistoryStore,
    history_keys: HistoryKeys,
    writer: BlockWriter,
    compactor: Compactor,
    /// The number of lost events for which the history already records a gap.
    seen_lost_count: u64,
    /// Whether the last write failed, so that the warning is logged only once.
    is_failing: bool,
    /// Whether the whole history must be removed. Stays set until that has succeeded.
    must_clear: bool,
    /// The end of the backoff after a failure to erase subjects or to remove the whole history.
    erase_not_before: UnixMs,
}

impl OpenHistory {
    fn serve(mut self, inbox: &Receiver<Job>) {
        loop {
            let timeout =
                if self.compactor.is_busy() { COMPACTION_POLL_INTERVAL } else { WRITE_INTERVAL };
            let job = inbox.recv_timeout(timeout);
            let has_pending_erasures = self.apply_changes_before(&job);

            // Sending a result fails only if the caller has stopped waiting.
            match job {
                Ok(Job::Find(_, caller, _turn)) if caller.is_closed() => {}
                Ok(Job::Find(query, caller, _turn)) => {
                    let _ = caller.send(self.find(&query));
                }
                Ok(Job::Compact(caller)) if has_pending_erasures => {
                    let message = "subjects can't be erased from the history of logins yet";
                    let _ = caller.send(Err(io::Error::other(message)));
                }
                Ok(Job::Compact(caller)) => self.compactor.request(Some(caller)),
                Ok(Job::Close(caller)) => {
                    drop(self.store);
                    let _ = caller.send(());
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }

            self.compactor.run_slice(&mut self.store, &mut self.history_keys);
        }
    }

    /// Writes the queued events and applies the queued erasures, so that `job` sees them. Returns
    /// whether anything remains to be erased.
    fn apply_changes_before(&mut self, job: &Result<Job, RecvTimeoutError>) -> bool {
        let now = self.thread.clock.wall();
        let PendingChanges { is_invalidated, events, mut erasures } =
            std::mem::take(&mut *self.thread.shared.pending.lock());

        self.must_clear |= is_invalidated;
        if self.must_clear && now >= self.erase_not_before {
            self.clear(now);
        }

        for (tenant, subject, event) in events {
            self.writer.add(&self.history_keys, tenant, subject, event);
        }
        self.record_gap_if_events_were_lost();

        let is_compaction_requested = matches!(job, Ok(Job::Compact(_)));
        let is_closing = matches!(job, Ok(Job::Close(_)) | Err(RecvTimeoutError::Disconnected));
        let may_erase = now >= self.erase_not_before || is_compaction_requested;
        let must_erase = may_erase && !erasures.is_empty();

        // The writer's buffers must be empty before the thread erases subjects, compacts files or
        // closes. Sorting the events into their subjects' buckets empties those buffers.
        let must_sort = must_erase || is_compaction_requested || is_closing;
        self.write_events(now, must_sort);
        if must_erase {
            self.erase_subjects(&mut erasures, now);
        }

        // Requeue the erasures that were not applied.
        let has_pending_erasures = self.must_clear || !erasures.is_empty();
        self.thread.shared.pending.lock().erasures.append(&mut erasures);
        has_pending_erasures
    }

    /// Removes the whole history, including the buffered events.
    fn clear(&mut self, now: UnixMs) {
        if let Err(error) = self.store.clear() {
            let dir = self.thread.dir.display();
            warn!(%error, %dir, "the history can't be removed: remove it yourself");
            self.erase_not_before = now.plus(ERASE_BACKOFF);
        } else {
            self.must_clear = false;
        }
        self.writer = BlockWriter::new(now);
    }

    fn record_gap_if_events_were_lost(&mut self) {
        let lost_count = self.thread.shared.lost_event_count.load(Ordering::Relaxed);
        if lost_count != self.seen_lost_count {
            self.seen_lost_count = lost_count;
            self.store.record_gap();
        }
    }

    /// Writes the buffered events. Events that can't be written are counted as lost.
    fn write_events(&mut self, now: UnixMs, must_sort: bool) {
        // Open today's history files even if there are no events to write, because opening them
        // also deletes the files of expired days.
        let open_result = self.store.open_today(now);
        let write_result = self.writer.write(&self.history_keys, &mut self.store, now, must_sort);
        let result = open_result.and(write_result);
        if let Err(error) = &result
            && !self.is_failing
        {
            warn!(%error, "the history of logins can't be written: events are lost");
        }
        self.is_failing = result.is_err();

        let unwritten_count = std::mem::take(&mut self.writer.lost_event_count);
        self.thread.shared.lost_event_count.fetch_add(unwritten_count, Ordering::Relaxed);
    }

    /// Applies `erasures`, and empties the list if that succeeds.
    fn erase_subjects(&mut self, erasures: &mut Vec<Erasure>, now: UnixMs) {
        // Only a compaction removes erased events physically. No caller waits for it.
        self.compactor.request(None);
        match erase(&mut self.store, &self.history_keys, erasures) {
            Ok(()) => erasures.clear(),
            Err(error) => {
                warn!(%error, "subjects are not yet erased from the history of logins");
                self.erase_not_before = now.plus(ERASE_BACKOFF);
            }
        }
    }

    fn find(&mut self, query: &HistoryQuery) -> HistoryResult {
        let (events, since) = find_events(&mut self.store, &self.history_keys, query);
        HistoryResult {
            events,
            since_unix_ms: since.map_or(0, |since| since.0),
            lost: self.thread.shared.lost_event_count.load(Ordering::Relaxed),
        }
    }
}
