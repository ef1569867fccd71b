//! The history of logins that this node keeps beside the replicated state: see
//! `docs/reference/why.md`.
//!
//! ```text
//!  apply ─▶ events and erasures, of limited number ─▶ a thread ─▶ jeton_storage::history
//!                                                      ▲
//!                                           queries ───┘
//! ```
//!
//! Entries are blocks of many events, encrypted: a block costs sled as much as an event. New events
//! are written once a second, in their order. Once a minute they are written again, sorted into
//! buckets by a hash of tenant and subject, and replace the former, so that a query reads
//! little. The key for hashes and encryption is random, and stored in a file that is encrypted if
//! the node has `encryption_keys`. No entry contains a token, a digest or a seal.
//!
//! A crash may leave events in both forms: they count once.
//!
//! One pass over the files applies all pending erasures, and none may be lost. If too many are
//! pending, or if the node has missed commands because it received a snapshot, the whole history is
//! removed. Erased events leave the files when their days are compacted: see `compactor`. After a
//! start, the erasures that the state still records are repeated.

mod block;
mod compactor;
mod secrets;
mod subject;
mod thread;
mod writer;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use jeton_core::ids::{Position, SubjectId, TenantId};
use jeton_core::personal_data::{self, Erasure};
use jeton_core::reply::LoginEvent;
use jeton_raft::{Clock, Node};
use jeton_storage::background;
use jeton_storage::data_dir::LOGINS;
use jeton_storage::disk::{Disk, RealDisk};
use jeton_wire::pb::v1;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::warn;

use thread::HistoryThread;

/// Maximum number of queued events. The thread drains the queue once a second.
const PENDING_EVENTS_MAX: usize = 32_768;
/// Maximum number of queued erasures.
const PENDING_ERASURES_MAX: usize = 1 << 20;
/// Erasures that are read from the state at once. Applying commands waits meanwhile.
const ERASURE_PAGE_SIZE: usize = 1_000;
/// Capacity of the thread's job queue.
const JOBS_MAX: usize = 1_024;
/// Maximum number of events in one response.
pub const EVENTS_MAX: usize = 1_000;

/// Selects a subject's events or, without a subject, all reuse events of the tenant.
type HistoryQuery = (TenantId, Option<SubjectId>);

/// This node's history of logins, and the thread that writes it.
pub struct History {
    jobs: SyncSender<Job>,
    shared: Arc<WriterQueue>,
    /// The thread's state and inbox, until [`Self::start`] takes them.
    unstarted_thread: Mutex<Option<(HistoryThread, Receiver<Job>)>>,
}

#[derive(Default)]
struct WriterQueue {
    pending: Mutex<PendingChanges>,
    /// Events that were not written.
    lost: Arc<AtomicU64>,
}

/// Changes that are queued for the history thread.
#[derive(Default)]
struct PendingChanges {
    /// Whether the stored history must be removed first.
    is_invalidated: bool,
    events: Vec<(TenantId, SubjectId, LoginEvent)>,
    /// Subjects to erase, each up to a position.
    erasures: Vec<Erasure>,
}

enum Job {
    Find(HistoryQuery, oneshot::Sender<HistoryResult>),
    Compact(compactor::CompactionWaiter),
    Close(oneshot::Sender<()>),
}

/// This node's result for a history query.
#[derive(Default)]
pub struct HistoryResult {
    pub events: Vec<v1::LoginEvent>,
    /// The time since which the history is complete, or 0 if there is no history.
    pub since_unix_ms: u64,
    pub lost: u64,
}

impl History {
    /// Creates a history in `data_dir` with a retention of `days`. Events are queued until
    /// [`Self::start`]. Dropped events are counted in `lost`.
    pub fn new(
        data_dir: &Path,
        retention_days: u64,
        clock: Arc<dyn Clock>,
        lost: Arc<AtomicU64>,
    ) -> Self {
        let (jobs, inbox) = sync_channel(JOBS_MAX);
        let shared = Arc::new(WriterQueue { lost, ..WriterQueue::default() });
        let dir = data_dir.join(LOGINS);
        let since = clock.wall();
        let unstarted_thread =
            HistoryThread { since, dir, retention_days, clock, shared: Arc::clone(&shared) };
        Self { jobs, shared, unstarted_thread: Mutex::new(Some((unstarted_thread, inbox))) }
    }

    /// Removes the history's files, for a node whose history has been turned off.
    pub fn remove(data_dir: &Path) {
        let dir = data_dir.join(LOGINS);
        match RealDisk.remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let dir = dir.display();
                warn!(%error, %dir, "the history of logins can't be removed: remove it yourself");
            }
            _ => {}
        }
    }

    /// Starts the thread. The key is on `disk`.
    pub fn start(&self, disk: Arc<dyn Disk>, node: &Node) {
        let Some((unstarted_thread, inbox)) = self.unstarted_thread.lock().take() else { return };
        self.repeat_erasures(node);
        let space_shortfall = node.lacking_space();
        let started = background::thread("jeton-history", move || {
            background::lower_priority();
            unstarted_thread.run(&disk, &inbox, space_shortfall);
        });
        if let Err(error) = started {
            warn!(%error, "there is no history of logins");
        }
    }

    /// Repeats the erasures that the state remembers: a crash may have interrupted them here.
    fn repeat_erasures(&self, node: &Node) {
        let mut last = None;
        loop {
            let page = node.view(|rows, _| {
                personal_data::list_erasures(rows, last.as_ref(), ERASURE_PAGE_SIZE)
            });
            let Ok(page) = page else { return self.invalidate() };
            let Some(erasure) = page.last() else { return };
            last = Some(erasure.clone());
            self.shared.pending.lock().erasures.extend(page);
        }
    }

    pub(crate) fn record(&self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        let mut pending = self.shared.pending.lock();
        if pending.events.len() < PENDING_EVENTS_MAX {
            pending.events.push((tenant.clone(), subject.clone(), event));
        } else {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes the events of a subject up to this position.
    pub(crate) fn erase(&self, tenant: &TenantId, subject: &SubjectId, up_to: Position) {
        let mut pending = self.shared.pending.lock();
        if pending.erasures.len() < PENDING_ERASURES_MAX {
            pending.erasures.push(((tenant.clone(), subject.clone()), up_to));
        } else {
            *pending = PendingChanges { is_invalidated: true, ..PendingChanges::default() };
        }
    }

    /// Removes everything: this node has missed commands.
    pub(crate) fn invalidate(&self) {
        // Queued events may belong to subjects whose erasure was missed.
        *self.shared.pending.lock() =
            PendingChanges { is_invalidated: true, ..PendingChanges::default() };
    }

    /// Returns the matching events, or `None` if the thread is busy or has stopped.
    pub async fn find(&self, query: HistoryQuery) -> Option<HistoryResult> {
        let (sender, receiver) = oneshot::channel();
        self.jobs.try_send(Job::Find(query, sender)).ok()?;
        receiver.await.ok()
    }

    /// Compacts the files immediately, removing the events of all subjects erased so far.
    ///
    /// # Errors
    /// Fails if erased events may remain in the files.
    pub async fn compact(&self) -> io::Result<()> {
        let (sender, done) = oneshot::channel();
        match self.jobs.try_send(Job::Compact(sender)) {
            Ok(()) => done.await.unwrap_or_else(|_| Err(io::Error::other("the node stops"))),
            Err(TrySendError::Full(_)) => Err(io::Error::other("the history of logins is busy")),
            // There is no history.
            Err(TrySendError::Disconnected(_)) => Ok(()),
        }
    }

    /// Writes the pending events, and closes the files.
    pub async fn close(&self) {
        let (sender, closed) = oneshot::channel();
        if self.jobs.try_send(Job::Close(sender)).is_ok() {
            // If the thread has ended, there is nothing to wait for.
            let _ = closed.await;
        }
    }
}
