//! The history of logins that this node keeps beside the replicated state: see
//! `docs/reference/why.md`.
//!
//! Applying a command only adds its events and erasures to a bounded queue. A dedicated thread
//! stores them through `jeton_storage::history`, and also serves the queries. Each tenant has at
//! most one query in the thread's queue, so tenants take turns.
//!
//! Events are stored in encrypted blocks, because writing a whole block costs sled about as much as
//! writing a single event. New events are written once a second, in order of arrival. Once a
//! minute, these unsorted blocks are replaced by blocks that are sorted into buckets by a hash of
//! tenant and subject, so that a query reads few blocks.
//!
//! The key for hashing and encryption is random. It is stored in a file, which is encrypted if the
//! node has `encryption_keys`. No block contains a token, a digest or a seal.
//!
//! After a crash, an event may be in both an unsorted and a sorted block. Queries return it once.
//!
//! No erasure of a subject may be lost. All pending erasures are applied in one pass over the
//! files. The whole history is removed if too many erasures are pending, or if the node has
//! received a snapshot and may thus have missed some. Erased events physically disappear when the
//! files of their day are compacted: see `compactor`. At startup, the node repeats all erasures
//! that the state still records.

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
use jeton_storage::background::{self, OnPanic};
use jeton_storage::data_dir::files::LOGINS;
use jeton_storage::disk::{Disk, RealDisk};
use jeton_wire::pb::v1;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tracing::warn;

use crate::resources::shares::PerOwnerSemaphores;
use thread::HistoryThread;

/// Maximum number of queued events. The thread drains the queue once a second.
const PENDING_EVENTS_MAX: usize = 32_768;
/// Maximum number of queued erasures.
const PENDING_ERASURES_MAX: usize = 1 << 20;
/// The number of erasures that are read from the state at a time. No command can be applied during
/// such a read.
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
    query_turns: PerOwnerSemaphores<TenantId>,
    shared: Arc<WriterQueue>,
    /// The thread's state and inbox, until [`Self::start`] takes them.
    unstarted_thread: Mutex<Option<(HistoryThread, Receiver<Job>)>>,
}

/// The state that [`History`] shares with the history thread.
#[derive(Default)]
struct WriterQueue {
    pending: Mutex<PendingChanges>,
    /// The number of events that were dropped or could not be written.
    lost_event_count: Arc<AtomicU64>,
}

/// Changes that are queued for the history thread.
#[derive(Default)]
struct PendingChanges {
    /// Whether the stored history must be removed before the other changes are applied.
    is_invalidated: bool,
    events: Vec<(TenantId, SubjectId, LoginEvent)>,
    /// The subjects to erase, each with the log position up to which its events are removed.
    erasures: Vec<Erasure>,
}

enum Job {
    /// The job holds its tenant's turn, so a caller that stops waiting can't queue another query.
    Find(HistoryQuery, oneshot::Sender<HistoryResult>, OwnedSemaphorePermit),
    Compact(compactor::CompactionWaiter),
    Close(oneshot::Sender<()>),
}

/// This node's result for a history query.
#[derive(Default)]
pub struct HistoryResult {
    pub events: Vec<v1::LoginEvent>,
    /// The time since which the history is complete, or 0 if there is no history.
    pub since_unix_ms: u64,
    /// The number of events that this node has dropped or could not write.
    pub lost: u64,
}

impl History {
    /// Creates a history in `data_dir` that keeps events for `retention_days`. Events are only
    /// queued until [`Self::start`] is called. Dropped events are counted in `lost_event_count`.
    pub fn new(
        data_dir: &Path,
        retention_days: u64,
        clock: Arc<dyn Clock>,
        lost_event_count: Arc<AtomicU64>,
    ) -> Self {
        let (jobs, inbox) = sync_channel(JOBS_MAX);
        let shared = Arc::new(WriterQueue { lost_event_count, ..WriterQueue::default() });
        let dir = data_dir.join(LOGINS);
        let recording_since = clock.wall();
        let unstarted_thread = HistoryThread {
            recording_since,
            dir,
            retention_days,
            clock,
            shared: Arc::clone(&shared),
        };
        Self {
            jobs,
            query_turns: PerOwnerSemaphores::new(1),
            shared,
            unstarted_thread: Mutex::new(Some((unstarted_thread, inbox))),
        }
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

    /// Starts the history thread, which reads and stores its encryption key through `disk`.
    pub fn start(&self, disk: Arc<dyn Disk>, node: &Node) {
        let Some((unstarted_thread, inbox)) = self.unstarted_thread.lock().take() else { return };
        self.repeat_erasures(node);

        let space_shortfall = Arc::new(Mutex::new(node.lacking_space()));
        let mut is_restart = false;
        let start_result = background::worker("jeton-history", OnPanic::Restart, move || {
            if std::mem::replace(&mut is_restart, true) {
                // The panic may have lost an erasure, so no earlier event may stay.
                unstarted_thread.shared.pending.lock().is_invalidated = true;
            } else {
                background::lower_priority();
            }
            let space_shortfall = Arc::clone(&space_shortfall);
            let space_shortfall = Box::new(move || space_shortfall.lock()());
            unstarted_thread.clone().run(&disk, &inbox, space_shortfall);
        });
        if let Err(error) = start_result {
            warn!(%error, "the history of logins can't be started");
        }
    }

    /// Queues all erasures that the state records, because a crash may have kept this node from
    /// applying them to its history.
    fn repeat_erasures(&self, node: &Node) {
        let mut cursor = None;
        loop {
            let page = node.view(|rows, _| {
                personal_data::list_erasures(rows, cursor.as_ref(), ERASURE_PAGE_SIZE)
            });
            let Ok(page) = page else { return self.invalidate() };
            let Some(erasure) = page.last() else { return };

            cursor = Some(erasure.clone());
            self.shared.pending.lock().erasures.extend(page);
        }
    }

    /// Queues an event for the history thread, or counts it as lost if the queue is full.
    pub(crate) fn record(&self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        let mut pending = self.shared.pending.lock();
        if pending.events.len() < PENDING_EVENTS_MAX {
            pending.events.push((tenant.clone(), subject.clone(), event));
        } else {
            self.shared.lost_event_count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Removes the events of a subject up to the log position `up_to`.
    pub(crate) fn erase(&self, tenant: &TenantId, subject: &SubjectId, up_to: Position) {
        let mut pending = self.shared.pending.lock();
        if pending.erasures.len() < PENDING_ERASURES_MAX {
            pending.erasures.push(((tenant.clone(), subject.clone()), up_to));
        } else {
            // The queue of erasures is full. An erasure must never be lost, so remove the whole
            // history, which erases every subject.
            *pending = PendingChanges { is_invalidated: true, ..PendingChanges::default() };
        }
    }

    /// Schedules the removal of the whole history, because this node may have missed an erasure.
    pub(crate) fn invalidate(&self) {
        // Discard the queued events too, because they may belong to a subject whose erasure this
        // node has missed.
        *self.shared.pending.lock() =
            PendingChanges { is_invalidated: true, ..PendingChanges::default() };
    }

    /// Waits for the tenant's turn, and returns the matching events. Returns `None` if the thread
    /// has no room for the query, or stops before it responds.
    pub async fn find(&self, query: HistoryQuery) -> Option<HistoryResult> {
        let (tenant, _) = &query;
        let turn = self.query_turns.acquire(tenant, 1).await;
        let (sender, receiver) = oneshot::channel();
        match self.jobs.try_send(Job::Find(query, sender, turn)) {
            Ok(()) => receiver.await.ok(),
            Err(TrySendError::Full(_)) => None,
            // The history thread is not running, so this node has no history.
            Err(TrySendError::Disconnected(_)) => Some(HistoryResult::default()),
        }
    }

    /// Compacts the files immediately, removing the events of all subjects erased so far.
    ///
    /// # Errors
    /// Fails if erased events may remain in the files.
    pub async fn compact(&self) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        match self.jobs.try_send(Job::Compact(sender)) {
            Ok(()) => receiver.await.unwrap_or_else(|_| Err(io::Error::other("the node stops"))),
            Err(TrySendError::Full(_)) => Err(io::Error::other("the history of logins is busy")),
            // The history thread is not running, so there is nothing to compact.
            Err(TrySendError::Disconnected(_)) => Ok(()),
        }
    }

    /// Writes the pending events, and closes the files.
    pub async fn close(&self) {
        let (sender, receiver) = oneshot::channel();
        if self.jobs.try_send(Job::Close(sender)).is_ok() {
            // If the thread has ended, there is nothing to wait for.
            let _ = receiver.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use jeton_raft::SystemClock;

    use super::*;

    #[test]
    fn flood_of_abandoned_queries_puts_only_one_ahead_of_another_tenant() {
        let history = History::new(Path::new("unused"), 1, Arc::new(SystemClock), Arc::default());
        let (_, inbox) = history.unstarted_thread.lock().take().expect("not started");
        let ask = |tenant: &str| {
            let query = (TenantId::new(tenant).expect("a tenant"), None);
            assert!(history.find(query).now_or_never().is_none(), "the query must wait");
        };
        let take_queries = || -> Vec<String> {
            let tenants = inbox.try_iter().map(|job| match job {
                Job::Find((tenant, _), ..) => tenant.to_string(),
                _ => panic!("not a query"),
            });
            tenants.collect()
        };

        for _ in 0..2 * JOBS_MAX {
            ask("loud");
        }
        ask("quiet");
        assert_eq!(take_queries(), ["loud", "quiet"]);

        ask("loud");
        assert_eq!(take_queries(), ["loud"]);
    }
}
