//! Implements openraft's state machine with [`jeton_core::machine::Machine`] and the state of
//! [`jeton_storage`]. Entries are applied on a separate thread, except small entries that the Raft
//! task can apply without blocking.
//!
//! Each log entry is one commit of the state. The changed rows become visible together with a
//! *marker*, which holds the log id, the membership and the machine's counters. Only then are the
//! replies sent. After a crash, the state is that of the last checkpoint, and the node applies the
//! log again from there. The machine is deterministic, so this produces the same rows. A client
//! that lost its reply and retries gets the reply that was stored for deduplication.
//!
//! An error here stops the node: a replica that skipped an entry would differ from the others.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use jeton_core::codec;
use jeton_core::ids::{SubjectId, TenantId};
use jeton_core::level::Level;
use jeton_core::machine::StateMeta;
use jeton_core::reply::{Event, KeyNotice, LeaseNotice, LoginEvent};
use jeton_storage::background::{self, lower_priority};
use jeton_storage::state::{OVERDUE_PERCENT, State, StateError, StateMarker, SyncLog};
use openraft::storage::{EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::Snapshot;
use super::applier::{Applier, ApplyJob, EntryChunk};
use super::log_store::LogStore;
use super::snapshot::{self, SnapshotBuilder, SnapshotFile};
use crate::host::worker;
use crate::types::encoding::{FormatError, decode_membership, encode_membership};
use crate::types::{LogId, RaftMembership, SnapshotMeta, StoredMembership, TypeConfig, log_id};

/// Maximum number of entries in one job of the apply thread.
const CHUNK_ENTRIES_MAX: usize = 64;
/// If openraft delivers more than this many entries at once, they all go to the apply thread.
/// Otherwise the Raft task may apply them itself: see [`Applier::apply_short`].
const INLINE_CHUNK_ENTRIES_MAX: usize = 12;
/// Size limit for decoding a [`MarkerMetadata`], which holds only counters and a few dozen members.
const MARKER_BYTES_MAX: usize = 1024 * 1024;

/// Receives security events in log order, on every node. Its methods are called while entries are
/// applied, and must not block.
///
/// After a restart, a node applies the entries after its last checkpoint again. It doesn't report
/// the events of entries that were already in its log, except for erasures. So if it crashed
/// between appending an entry and applying it, only the other nodes report that entry's events.
pub trait EventSink: Send + Sync {
    /// Receives one event. The write that caused the event is not yet visible to readers.
    fn event(&self, event: Event);

    /// Receives a lifecycle event of one of the subject's logins.
    fn login(&self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        let _ = (tenant, subject, event);
    }

    /// Called once the writes behind all events reported so far are visible to readers of this
    /// node.
    fn visible(&self) {}

    /// Receives a notification for callers that wait for a lock. Called after the lock's rows are
    /// visible, so a reader sees the reported state of the lock or a newer state.
    fn lease(&self, notice: LeaseNotice) {
        let _ = notice;
    }

    /// Receives a notification for subscribers of the Redis protocol. Called after the entry's rows
    /// are visible, but before the reads that wait for the entry resume.
    fn key_notice(&self, tenant: &TenantId, db: u8, notice: KeyNotice) {
        let _ = (tenant, db, notice);
    }

    /// Called when a snapshot has replaced the state. The events of the entries that the snapshot
    /// covers are not reported.
    fn snapshot_installed(&self) {}
}

/// The first byte of an encoded [`MarkerMetadata`] once the cluster has raised its feature level.
/// The level follows this byte. Releases from before the introduction of levels reject the byte, so
/// they can't misread the state.
const LEVEL_MARKER_TAG: u8 = 2;

/// The metadata that is stored with every checkpoint and base file, in the opaque bytes of its
/// [`StateMarker`]: the last applied log id, the membership and the state machine's counters.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename = "MarkerForm")]
pub struct MarkerMetadata {
    pub(crate) meta: StateMeta,
    /// The log id of the last applied entry, as (term, leader's node id, index).
    pub(crate) applied: Option<(u64, u64, u64)>,
    /// The log id of the entry that set `membership`, in the same form as `applied`.
    pub(crate) membership_at: Option<(u64, u64, u64)>,
    pub(crate) membership: Bytes,
    /// The term of the last applied entry that contained commands. It is stored because the clock
    /// for lock leases only advances between two entries of the same term.
    pub(crate) leased_in: Option<u64>,
    /// The cluster's level. It is encoded first, because the level determines which releases can
    /// decode the other fields.
    #[serde(skip)]
    pub(crate) level: Level,
}

impl MarkerMetadata {
    /// Decodes the opaque bytes of a [`StateMarker`].
    ///
    /// # Errors
    /// Returns a [`FormatError`] if the bytes were written by an incompatible release.
    pub fn decode(opaque: &[u8]) -> Result<Self, FormatError> {
        let (level, rest) = match opaque {
            [LEVEL_MARKER_TAG, a, b, c, d, rest @ ..] => {
                (Level(u32::from_be_bytes([*a, *b, *c, *d])), rest)
            }
            _ => (Level::FIRST, opaque),
        };

        match codec::decode::<Self>(rest, MARKER_BYTES_MAX) {
            Ok(form) => Ok(Self { level, ..form }),
            Err(source) => {
                // If the level is too new, report that instead of the decoding error that it has
                // caused.
                level.check_supported(Level::KNOWN)?;
                Err(FormatError::Decode { what: "a marker of the state", source })
            }
        }
    }

    /// Returns the cluster's level at the time when this metadata was written.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// Decodes the metadata in `marker`. An empty state has no marker, and gets the default values.
    pub fn from_marker(marker: Option<&StateMarker>) -> Result<Self, FormatError> {
        marker.map_or_else(|| Ok(Self::default()), |marker| Self::decode(&marker.opaque))
    }

    /// Builds the metadata for a state that was restored from a backup. Returns the digest of the
    /// rows, and the metadata.
    pub(crate) fn for_restored_state(
        meta: StateMeta,
        level: Level,
        applied_id: LogId,
        membership: &RaftMembership,
    ) -> (u128, Self) {
        let rows_digest = meta.rows;
        let applied_id = Some(log_id_to_parts(&applied_id));
        let membership = encode_membership(membership);
        let marker = Self {
            meta,
            applied: applied_id,
            membership_at: applied_id,
            membership,
            leased_in: None,
            level,
        };
        (rows_digest, marker)
    }

    /// Encodes this metadata as the opaque bytes of a [`StateMarker`].
    pub(crate) fn encode(&self) -> Bytes {
        let encoded_fields = codec::encode(self);
        if self.level == Level::FIRST {
            return encoded_fields.into();
        }

        let level = self.level.0.to_be_bytes();
        [&[LEVEL_MARKER_TAG][..], &level[..], &encoded_fields[..]].concat().into()
    }

    /// The machine's counters.
    #[must_use]
    pub fn meta(&self) -> &StateMeta {
        &self.meta
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied(&self) -> Option<LogId> {
        self.applied.map(log_id_from_parts)
    }

    /// The last membership applied.
    ///
    /// # Errors
    /// Returns a [`FormatError`] if the membership was written by an incompatible release.
    pub fn membership(&self) -> Result<StoredMembership, FormatError> {
        let membership = if self.membership.is_empty() {
            RaftMembership::default()
        } else {
            decode_membership(&self.membership)?
        };
        Ok(StoredMembership::new(self.membership_at.map(log_id_from_parts), membership))
    }
}

pub(crate) fn log_id_to_parts(id: &LogId) -> (u64, u64, u64) {
    (id.committed_leader_id().term, id.committed_leader_id().node_id, id.index())
}

fn log_id_from_parts((term, leader, index): (u64, u64, u64)) -> LogId {
    log_id(term, leader, index)
}

/// The applier and the job queue of its thread.
#[derive(Clone)]
struct ApplyWorker {
    applier: Arc<Mutex<Applier>>,
    /// Sends jobs to the thread that applies entries. `None` in a simulation, which has no such
    /// thread and schedules each job itself.
    job_queue: Option<mpsc::Sender<ApplyJob>>,
}

impl ApplyWorker {
    fn start(applier: Applier) -> io::Result<Self> {
        let applier = Arc::new(Mutex::new(applier));
        if background::is_simulated() {
            return Ok(Self { applier, job_queue: None });
        }

        let (jobs, inbox) = mpsc::channel();
        let thread_applier = Arc::clone(&applier);
        background::thread("jeton-apply", move || {
            while let Ok(job) = inbox.recv() {
                thread_applier.lock().run_job(job);
            }
        })?;
        Ok(Self { applier, job_queue: Some(jobs) })
    }

    fn send(&self, job: ApplyJob) -> io::Result<()> {
        if let Some(job_queue) = &self.job_queue {
            return job_queue.send(job).map_err(|_| thread_ended_error());
        }
        let applier = Arc::clone(&self.applier);
        background::start("jeton-apply", move || applier.lock().run_job(job))
    }

    /// Applies the leading cheap entries of `chunk` on the calling task, and removes them from the
    /// chunk. Never blocks.
    fn apply_short(&self, chunk: &mut EntryChunk) -> io::Result<()> {
        match self.applier.try_lock() {
            Some(mut applier) if chunk.len() <= INLINE_CHUNK_ENTRIES_MAX => {
                // Return a panic of the state machine as an error. Otherwise openraft would not
                // notice the failure until it applies the next entry.
                let apply = AssertUnwindSafe(|| applier.apply_short(chunk));
                catch_unwind(apply).unwrap_or_else(|_| Err(io::Error::other("a rule panicked")))
            }
            _ => Ok(()),
        }
    }
}

fn thread_ended_error() -> io::Error {
    io::Error::other("the applying thread has ended")
}

/// Converts an error so that callers without access to the storage can recognise a full disk.
fn to_io_error(error: StateError) -> io::Error {
    let kind = if error.is_disk_full() { io::ErrorKind::StorageFull } else { io::ErrorKind::Other };
    io::Error::new(kind, error)
}

/// The state machine as openraft sees it: a handle to the apply thread. The thread exits when the
/// last handle is dropped.
#[derive(Clone)]
pub struct StateMachine {
    apply_worker: ApplyWorker,
    state: State,
    log: LogStore,
    sync_log: SyncLog,
}

impl StateMachine {
    /// Starts the apply thread on an open state. `sync_log` waits for the log's fsync, because
    /// persisted rows must never be ahead of the log.
    ///
    /// # Errors
    /// If no thread can be started.
    pub(crate) fn start(
        state: State,
        log: LogStore,
        sync_log: SyncLog,
        applier: Applier,
    ) -> io::Result<Self> {
        let applier = applier.with_slow_entries(Arc::clone(&log.slow_entries));
        Ok(Self { apply_worker: ApplyWorker::start(applier)?, state, log, sync_log })
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    async fn run_job<T>(
        &self,
        job: impl FnOnce(oneshot::Sender<io::Result<T>>) -> ApplyJob,
    ) -> io::Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.apply_worker.send(job(sender))?;
        receiver.await.map_err(|_| thread_ended_error())?
    }

    /// Writes a checkpoint, which makes all applied entries durable in the state. Builds no base
    /// file.
    pub(crate) async fn checkpoint(&self) -> io::Result<Option<StateMarker>> {
        let state = self.state.clone();
        let sync_log = Arc::clone(&self.sync_log);
        worker::run("jeton-checkpoint", move || {
            state.checkpoint(sync_log.as_ref()).map_err(to_io_error)
        })
        .await?
    }

    /// Builds a snapshot (base) file of everything applied so far. Returns `false` if the build was
    /// aborted and should be retried.
    pub(crate) async fn build_base(&self) -> io::Result<bool> {
        self.checkpoint().await?;
        self.build_base_from_checkpoint().await
    }

    /// Replaces damaged files by a new base file: see [`State::rebuild_base`].
    pub(crate) async fn rebuild_base(&self, peer_base: Option<PathBuf>) -> io::Result<()> {
        let state = self.state.clone();
        let sync_log = Arc::clone(&self.sync_log);
        let rebuild = move || state.rebuild_base(peer_base.as_deref(), sync_log.as_ref());
        worker::run("jeton-repair", rebuild).await?.map_err(to_io_error)
    }

    /// Builds a base file of the last checkpoint.
    pub(crate) async fn build_base_from_checkpoint(&self) -> io::Result<bool> {
        let state = self.state.clone();
        let build = move || {
            // Build at a low priority, unless the base file is overdue. Under constant load,
            // changes could accumulate faster than a low-priority build completes.
            if state.base_due_percent() < OVERDUE_PERCENT {
                lower_priority();
            }
            state.build_base()
        };
        let base = worker::run("jeton-base", build).await?;
        Ok(base.map_err(to_io_error)?.is_some())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.run_job(ApplyJob::GetAppliedState).await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        let mut chunks = entries.ready_chunks(CHUNK_ENTRIES_MAX);
        while let Some(chunk) = chunks.next().await {
            let mut chunk = chunk.into_iter().collect::<io::Result<EntryChunk>>()?;
            self.log.load_payloads(&mut chunk).await?;
            self.apply_worker.apply_short(&mut chunk)?;
            if !chunk.is_empty() {
                self.run_job(|done| ApplyJob::Apply(chunk, done)).await?;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        if !force && self.state.base().is_none() {
            return None;
        }
        Some(SnapshotBuilder { machine: self.clone(), force })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { machine: self.clone(), force: true }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        self.run_job(|done| ApplyJob::Install(snapshot, done)).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        snapshot::current_snapshot(&self.state)
    }
}
