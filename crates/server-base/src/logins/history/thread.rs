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
use jeton_raft::Clock;
use jeton_storage::disk::Disk;
use jeton_storage::history;
use tracing::warn;

use super::compactor::Compactor;
use super::secrets::HistoryKeys;
use super::subject::{erase, find_events};
use super::writer::BlockWriter;
use super::{HistoryResult, Job, PendingChanges, WriterQueue};

/// How often new events are written.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// While a compaction is in progress, how long the history thread waits for other jobs before it
/// continues compacting.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Backoff after a failed erasure.
const ERASE_BACKOFF: DurationMs = DurationMs::from_secs(60);

/// The configuration and shared state of the history thread.
pub(super) struct HistoryThread {
    /// The time from which this process has been recording events.
    pub(super) recording_since: UnixMs,
    pub(super) dir: PathBuf,
    pub(super) retention_days: u64,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<WriterQueue>,
}

impl HistoryThread {
    pub(super) fn run(
        self,
        disk: &Arc<dyn Disk>,
        inbox: &Receiver<Job>,
        space_shortfall: Box<dyn Fn() -> u64 + Send>,
    ) {
        let mut store =
            history::History::new(self.dir.clone(), self.retention_days, space_shortfall);
        let mut secrets = match self.load_keys(disk, &store) {
            Ok(secrets) => secrets,
            Err(error) => return warn!(%error, "the history of logins can't be started"),
        };
        let mut compactor = Compactor::new();
        // Ignore an error here. The loop below opens today's files again, and logs the error if it
        // persists.
        let _ = store.open_today(self.recording_since);

        let mut writer = BlockWriter::new(self.recording_since);
        let mut seen_lost_count = 0;
        let mut is_failing = false;
        let mut erase_not_before = UnixMs(0);
        // `must_clear` stays set until the whole history has been removed. `must_erase`, below,
        // concerns only the events of erased subjects. Both wait for `erase_not_before` after a
        // failure.
        let mut must_clear = false;

        loop {
            let timeout =
                if compactor.is_busy() { COMPACTION_POLL_INTERVAL } else { WRITE_INTERVAL };
            let job = inbox.recv_timeout(timeout);
            let now = self.clock.wall();
            let PendingChanges { is_invalidated, events, mut erasures } =
                std::mem::take(&mut *self.shared.pending.lock());

            must_clear |= is_invalidated;
            if must_clear && now >= erase_not_before {
                let is_cleared = self.clear(&mut store);
                if is_cleared {
                    must_clear = false;
                } else {
                    erase_not_before = now.plus(ERASE_BACKOFF);
                }
                writer = BlockWriter::new(now);
            }

            for (tenant, subject, event) in events {
                writer.add(&secrets, tenant, subject, event);
            }

            // If events were lost since the last iteration, record that the history is incomplete.
            let lost_count = self.shared.lost_event_count.load(Ordering::Relaxed);
            if lost_count != seen_lost_count {
                seen_lost_count = lost_count;
                store.record_gap();
            }

            let is_compaction_requested = matches!(job, Ok(Job::Compact(_)));
            let must_erase =
                !erasures.is_empty() && (now >= erase_not_before || is_compaction_requested);
            // The writer's buffers must be empty before the thread erases subjects, compacts files
            // or closes. Sorting the events into their subjects' buckets empties those buffers.
            let is_closing = matches!(job, Ok(Job::Close(_)) | Err(RecvTimeoutError::Disconnected));
            let must_sort = must_erase || is_compaction_requested || is_closing;

            // Open today's history files even if there are no events to write, because opening them
            // also deletes the files of expired days.
            let open_result = store.open_today(now);
            let write_result = writer.write(&secrets, &mut store, now, must_sort);
            match open_result.and(write_result) {
                Err(error) if !is_failing => {
                    warn!(%error, "the history of logins can't be written: events are lost");
                    is_failing = true;
                }
                Ok(()) => is_failing = false,
                Err(_) => {}
            }
            let unwritten_count = std::mem::take(&mut writer.lost_event_count);
            self.shared.lost_event_count.fetch_add(unwritten_count, Ordering::Relaxed);

            if must_erase {
                // Only a compaction removes erased events physically. No caller waits for it.
                compactor.request(None);
                match erase(&mut store, &secrets, &erasures) {
                    Ok(()) => erasures.clear(),
                    Err(error) => {
                        warn!(%error, "subjects are not yet erased from the history of logins");
                        erase_not_before = now.plus(ERASE_BACKOFF);
                    }
                }
            }
            let has_pending_erasures = must_clear || !erasures.is_empty();
            // Requeue the erasures that were not applied.
            self.shared.pending.lock().erasures.append(&mut erasures);

            match job {
                Ok(Job::Find(query, sender)) => {
                    let (events, since) = find_events(&mut store, &secrets, &query);
                    let result = HistoryResult {
                        events,
                        since_unix_ms: since.map_or(0, |since| since.0),
                        lost: self.shared.lost_event_count.load(Ordering::Relaxed),
                    };
                    // Ignore the error if the caller has stopped waiting.
                    let _ = sender.send(result);
                }
                Ok(Job::Compact(caller)) if has_pending_erasures => {
                    let message = "subjects can't be erased from the history of logins yet";
                    let _ = caller.send(Err(io::Error::other(message)));
                }
                Ok(Job::Compact(caller)) => compactor.request(Some(caller)),
                Ok(Job::Close(sender)) => {
                    drop(store);
                    let _ = sender.send(());
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }

            compactor.run_slice(&mut store, &mut secrets);
        }
    }

    /// Reads the history's keys. If that fails, removes the stored history and creates new keys,
    /// because without its keys a history can't be queried, and subjects can't be erased from it.
    fn load_keys(&self, disk: &Arc<dyn Disk>, store: &history::History) -> io::Result<HistoryKeys> {
        let span = store.recover().and_then(|()| store.span(self.recording_since));
        match span.and_then(|span| HistoryKeys::read(disk, &self.dir, span)) {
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

    /// Removes the whole history, and returns whether that succeeded.
    fn clear(&self, store: &mut history::History) -> bool {
        let result = store.clear();
        if let Err(error) = &result {
            let dir = self.dir.display();
            warn!(%error, %dir, "the history can't be removed: remove it yourself");
        }
        result.is_ok()
    }
}
