//! The thread that owns the history's files.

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
use super::secrets::Secrets;
use super::subject::{erase, find};
use super::writer::Writer;
use super::{Found, Job, Waiting, WriterQueue};

/// How often new events are written.
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// How long the thread waits for a job between slices of compaction.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Backoff after a failed erasure.
const ERASE_PAUSE: DurationMs = DurationMs::from_secs(60);

/// The configuration and shared state of the history thread.
pub(super) struct HistoryThread {
    /// When events started to be queued.
    pub(super) since: UnixMs,
    pub(super) dir: PathBuf,
    pub(super) days: u64,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) shared: Arc<WriterQueue>,
}

impl HistoryThread {
    pub(super) fn run(
        self,
        disk: &Arc<dyn Disk>,
        inbox: &Receiver<Job>,
        lacking: Box<dyn Fn() -> u64 + Send>,
    ) {
        let mut days = history::History::new(self.dir.clone(), self.days, lacking);
        let mut secrets = match self.secrets(disk, &days) {
            Ok(secrets) => secrets,
            Err(error) => return warn!(%error, "there is no history of logins"),
        };
        let mut compactor = Compactor::new();
        // An error is reported when the first write fails.
        let _ = days.begin(self.since);
        let mut writer = Writer::new(self.since);
        let mut lost = 0;
        let mut is_failing = false;
        let mut erase_at = UnixMs(0);
        let mut must_clear = false;
        loop {
            let job =
                inbox.recv_timeout(if compactor.is_busy() { BUSY_PAUSE } else { WRITE_EVERY });
            let now = self.clock.wall();
            let Waiting { is_void, events, mut erased } =
                std::mem::take(&mut *self.shared.waiting.lock());
            must_clear |= is_void;
            if must_clear && now >= erase_at {
                must_clear = !self.clear(&mut days);
                if must_clear {
                    erase_at = now.plus(ERASE_PAUSE);
                }
                writer = Writer::new(now);
            }
            events
                .into_iter()
                .for_each(|(tenant, subject, it)| writer.add(&secrets, tenant, subject, it));
            if std::mem::replace(&mut lost, self.shared.lost.load(Ordering::Relaxed)) != lost {
                days.missed();
            }
            let is_asked = matches!(job, Ok(Job::Compact(_)));
            let must_erase = !erased.is_empty() && (now >= erase_at || is_asked);
            let must_sort =
                must_erase || !matches!(job, Ok(Job::Find(..)) | Err(RecvTimeoutError::Timeout));
            // Start the current day even without events, which also removes expired days.
            let begun = days.begin(now);
            let written = writer.write(&secrets, &mut days, now, must_sort);
            match begun.and(written) {
                Err(error) if !is_failing => {
                    warn!(%error, "the history of logins can't be written: events are lost");
                    is_failing = true;
                }
                Ok(()) => is_failing = false,
                Err(_) => {}
            }
            self.shared.lost.fetch_add(std::mem::take(&mut writer.lost), Ordering::Relaxed);
            if must_erase {
                compactor.request(None);
                match erase(&mut days, &secrets, &erased) {
                    Ok(()) => erased.clear(),
                    Err(error) => {
                        warn!(%error, "subjects are not yet erased from the history of logins");
                        erase_at = now.plus(ERASE_PAUSE);
                    }
                }
            }
            let is_behind = must_clear || !erased.is_empty();
            self.shared.waiting.lock().erased.append(&mut erased);
            match job {
                Ok(Job::Find(whose, to)) => {
                    let (events, since) = find(&mut days, &secrets, &whose);
                    let found = Found {
                        events,
                        since_unix_ms: since.map_or(0, |since| since.0),
                        lost: self.shared.lost.load(Ordering::Relaxed),
                    };
                    // The caller may have gone.
                    let _ = to.send(found);
                }
                Ok(Job::Compact(caller)) if is_behind => {
                    let words = "subjects can't be erased from the history of logins yet";
                    let _ = caller.send(Err(io::Error::other(words)));
                }
                Ok(Job::Compact(caller)) => compactor.request(Some(caller)),
                Ok(Job::Close(closed)) => {
                    drop(days);
                    let _ = closed.send(());
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            compactor.turn(&mut days, &mut secrets);
        }
    }

    /// Reads the keys. If that fails, begins an empty history: nobody could read the old one, or
    /// erase subjects from it.
    fn secrets(&self, disk: &Arc<dyn Disk>, days: &history::History) -> io::Result<Secrets> {
        let span = days.recover().and_then(|()| days.span(self.since));
        span.and_then(|span| Secrets::read(disk, &self.dir, span)).or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                warn!(%error, "the history of logins can't be opened: it begins anew");
            }
            if disk.exists(&self.dir)? {
                // The directory itself may be a link or a mount point.
                for name in disk.list(&self.dir)? {
                    let path = self.dir.join(name);
                    disk.remove(&path).or_else(|_| disk.remove_dir_all(&path))?;
                }
            }
            Secrets::create(disk, &self.dir)
        })
    }

    /// Removes the whole history, and returns whether that succeeded.
    fn clear(&self, days: &mut history::History) -> bool {
        let cleared = days.clear();
        if let Err(error) = &cleared {
            let dir = self.dir.display();
            warn!(%error, %dir, "the history can't be removed: remove it yourself");
        }
        cleared.is_ok()
    }
}
