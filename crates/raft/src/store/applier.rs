//! Applies entries in order, and publishes their results: first the rows, then the replies.
//!
//! Entries normally run on a dedicated apply thread. The Raft task applies a short entry itself
//! (*inline*), which saves waking that thread. If such an entry would block or raises events, the
//! Raft task discards its changes, and the apply thread starts it over.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use jeton_core::budget::Work;
use jeton_core::codec;
use jeton_core::command::{Command, Entry as CoreEntry, Operation};
use jeton_core::ids::{DurationMs, LeaseMs, LogIndex, Position, SubjectId, TenantId};
use jeton_core::local_checks::LocalCheckSetting;
use jeton_core::machine::{ApplyError, Machine};
use jeton_core::planted::PlantedFault;
use jeton_core::reply::{
    ApplyObserver, Event, KeyNotice, LeaseNotice, LoginEvent, Reply, StateDigest,
};
use jeton_core::text::error_chain;
use jeton_storage::state::{Changes, RowsError, State, StateError, StateMarker, Waits};
use openraft::storage::EntryResponder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::apply_watch::ApplyWatchdog;
use super::prefetcher::Prefetcher;
use super::progress::ApplyProgress;
use super::slow_entries::{ApplyCost, SlowEntries};
use super::snapshot::SnapshotFile;
use super::state_machine::{EventSink, MarkerMetadata, log_id_to_parts};
use super::step_limits::is_step;
use crate::time::work::timed_work;
use crate::types::encoding::encode_membership;
use crate::types::{AppliedReplies, Entry, LogId, Payload, Proposal, StoredMembership, TypeConfig};

/// Maximum number of commands in a "short" entry. The Raft task applies short entries itself
/// (inline), instead of waking the apply thread.
const SHORT_ENTRY_COMMANDS_MAX: usize = 4;
/// Maximum encoded size of an entry that the Raft task applies inline.
const SHORT_ENTRY_BYTES_MAX: usize = 4 * 1024;
/// The Raft task applies small entries itself, but aborts if an entry would block. After an abort,
/// it passes this many entries straight to the apply thread, because they are likely to block, too.
const INLINE_BACKOFF_ENTRIES: u32 = 64;
/// Number of recent state digests to keep.
const DIGESTS_MAX: usize = 64;

/// Entries to apply, with the callers that wait for their replies.
pub(crate) type EntryChunk = VecDeque<EntryResponder<TypeConfig>>;

/// A job for the apply thread.
pub(crate) enum ApplyJob {
    Apply(EntryChunk, oneshot::Sender<io::Result<()>>),
    Install(SnapshotFile, oneshot::Sender<io::Result<()>>),
    GetAppliedState(oneshot::Sender<io::Result<(Option<LogId>, StoredMembership)>>),
}

/// Applies committed entries to the state machine, and publishes their rows and replies.
pub(crate) struct Applier {
    machine: Machine,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    membership_bytes: Bytes,
    /// The term of the last entry with commands. The clock for lock leases only advances within a
    /// term.
    lease_term: Option<u64>,
    state: State,
    progress: Arc<ApplyProgress>,
    events: Option<Arc<dyn EventSink>>,
    /// The id of the last log entry at startup. The events of entries up to this id are not
    /// reported again. If a new leader overwrites those entries, the new entries have higher ids,
    /// so their events are reported.
    last_log_id_at_startup: Option<LogId>,
    /// Whether the Raft task began to apply an entry itself, and aborted. This applier's fields
    /// then include effects of that entry, so they must be reloaded from the stored state.
    needs_reload: bool,
    /// The number of upcoming entries that the Raft task passes to the apply thread without trying
    /// to apply them itself.
    inline_backoff: u32,
    /// Logs commands that may stop the node. `None` in offline tools.
    watchdog: Option<Arc<ApplyWatchdog>>,
    /// Logs why entries were slow. `None` in offline tools.
    slow_entries: Option<Arc<SlowEntries>>,
    /// The offset of the command that is being applied, within its entry.
    current_offset: Arc<AtomicUsize>,
}

/// Applies entries outside of consensus, as a node would, but reports no events.
pub(crate) fn replay(
    state: &State,
    entries: impl IntoIterator<Item = io::Result<Entry>>,
) -> io::Result<()> {
    let mut applier = Applier::new(state.clone(), Arc::default(), None, None)?;
    let wants_replies = false;
    for entry in entries {
        applier.apply(entry?, wants_replies)?;
    }
    Ok(())
}

impl Applier {
    /// Creates an applier that continues after the last entry that `state` contains.
    pub(crate) fn new(
        state: State,
        progress: Arc<ApplyProgress>,
        events: Option<Arc<dyn EventSink>>,
        last_log_id_at_startup: Option<LogId>,
    ) -> io::Result<Self> {
        let mut applier = Self {
            machine: Machine::new(),
            last_applied: None,
            membership: StoredMembership::default(),
            membership_bytes: Bytes::new(),
            lease_term: None,
            state,
            progress,
            events,
            last_log_id_at_startup,
            needs_reload: false,
            inline_backoff: 0,
            watchdog: None,
            slow_entries: None,
            current_offset: Arc::default(),
        };
        applier.reload_from_state()?;
        Ok(applier)
    }

    /// Attaches a watchdog. Replayed entries are then never applied inline, since only the apply
    /// thread is monitored.
    pub(crate) fn with_watchdog(self, watchdog: Arc<ApplyWatchdog>) -> Self {
        let next_index = |id: Option<LogId>| id.map_or(0, |id| id.index() + 1);
        let entries_to_replay =
            next_index(self.last_log_id_at_startup).saturating_sub(next_index(self.last_applied));
        let inline_backoff = u32::try_from(entries_to_replay).unwrap_or(u32::MAX);
        Self { inline_backoff, watchdog: Some(watchdog), ..self }
    }

    pub(super) fn with_slow_entries(self, slow_entries: Arc<SlowEntries>) -> Self {
        Self { slow_entries: Some(slow_entries), ..self }
    }

    pub(crate) fn run_job(&mut self, job: ApplyJob) {
        let reload_result =
            if std::mem::take(&mut self.needs_reload) { self.reload_from_state() } else { Ok(()) };

        // Sending a job's result fails only if the task that submitted the job is shutting down, so
        // ignore those errors.
        match job {
            ApplyJob::Apply(chunk, done) => {
                let _ = done.send(reload_result.and_then(|()| self.apply_chunk(chunk)));
            }
            ApplyJob::Install(file, done) => {
                let _ = done.send(reload_result.and_then(|()| self.install(&file)));
            }
            ApplyJob::GetAppliedState(done) => {
                let _ =
                    done.send(reload_result.map(|()| (self.last_applied, self.membership.clone())));
            }
        }
    }

    /// Reloads the state machine's counters and the membership from the metadata stored with the
    /// state, and publishes them.
    fn reload_from_state(&mut self) -> io::Result<()> {
        let decoded_marker = {
            let view = self.state.view();
            MarkerMetadata::from_marker(view.marker()).map_err(io::Error::other)?
        };
        let supported_level = self.progress.levels.highest_supported;
        decoded_marker.level.check_supported(supported_level).map_err(io::Error::other)?;

        self.machine =
            Machine::restore(decoded_marker.meta()).with_supported_level(supported_level);
        self.progress.levels.set_in_force(decoded_marker.level);
        self.last_applied = decoded_marker.applied();
        self.membership = decoded_marker.membership().map_err(io::Error::other)?;
        self.membership_bytes = decoded_marker.membership;
        self.lease_term = decoded_marker.leased_in;

        self.publish_members(self.membership.log_id() != self.progress.members().log_id());
        self.publish_checks()?;
        self.publish_progress(self.last_applied.map_or(0, |id| id.index()));
        Ok(())
    }

    /// Publishes the membership. Also records the time of a removal, because a removed member may
    /// briefly go on checking tokens from its own state, and revocations must wait that out.
    fn publish_members(&self, may_have_removed_member: bool) {
        if may_have_removed_member {
            self.progress.checks.send_modify(|checks| checks.removed_at = Some(Instant::now()));
        }
        *self.progress.membership.lock() = Arc::new(self.membership.clone());
    }

    /// Reads the setting for local checks (token checks without a quorum) from the state. If the
    /// setting has changed, publishes it in `progress`.
    fn publish_checks(&self) -> io::Result<()> {
        let setting = LocalCheckSetting::load(&self.state.view()).map_err(io::Error::other)?;
        if setting != self.progress.checks.borrow().setting {
            let now = Some(Instant::now());
            self.progress.checks.send_modify(|checks| {
                checks.setting = setting;
                checks.changed_at = now;
            });
        }
        Ok(())
    }

    /// Publishes the applied index and the state machine's clocks to waiting readers. Call this
    /// only after the entry's rows are visible.
    fn publish_progress(&self, index: u64) {
        let meta = self.machine.meta();
        self.progress.position_base.store(meta.base, Ordering::Release);
        let previous_clock = self.progress.clock.swap(meta.clock.0, Ordering::AcqRel);
        if meta.clock.0 < previous_clock {
            self.progress.clock_set_back_from.store(previous_clock, Ordering::Release);
        }

        self.progress.lease_clock.store(meta.lease_clock.0, Ordering::Release);
        self.progress.position.store(meta.position.0, Ordering::Release);
        if let Some(level) = self.machine.level() {
            self.progress.levels.set_in_force(level);
        }
        let term = self.last_applied.map_or(0, |id| id.committed_leader_id().term);
        self.progress.term.store(term, Ordering::Release);

        // Publish the index last, because it wakes the readers.
        self.progress.applied.send_replace(index);
    }

    fn apply_chunk(&mut self, chunk: EntryChunk) -> io::Result<()> {
        self.inline_backoff = self.inline_backoff.saturating_sub(chunk.len() as u32);
        for (entry, responder) in chunk {
            let applied = self.apply(entry, responder.is_some())?;
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    fn apply(&mut self, mut entry: Entry, wants_replies: bool) -> io::Result<AppliedReplies> {
        let mut output = EntryOutput::new(self.events.clone(), wants_replies);
        let mut changes = self.state.begin().map_err(io::Error::other)?;
        if let (Some(watchdog), Payload::Normal(proposal)) = (&self.watchdog, &mut entry.payload) {
            watchdog.begin_entry(entry.log_id, decode_cached(proposal)?);
            output.watchdog = Some(Arc::clone(watchdog));
        }

        let marker = self.evaluate(&mut changes, &mut entry, &mut output)?;
        if let Some(watchdog) = &self.watchdog {
            watchdog.end_entry(entry.log_id.index());
        }

        changes.commit(marker);
        if output.sets_local_checks {
            self.publish_checks()?;
        }
        Ok(self.publish_entry(entry.log_id, output))
    }

    /// Applies a chunk's leading short entries inline on the Raft task, which is faster than waking
    /// the apply thread. An entry qualifies if it takes microseconds, and blocks neither on the
    /// disk nor on a reader's lock. If an entry turns out to be slow, it is aborted, and the apply
    /// thread starts it over.
    pub(crate) fn apply_short(&mut self, chunk: &mut EntryChunk) -> io::Result<()> {
        while let Some((entry, responder)) = chunk.front_mut() {
            let Some(applied) = self.try_apply_inline(entry, responder.is_some())? else { break };
            if let Some((_, Some(responder))) = chunk.pop_front() {
                responder.send(applied);
            }
        }
        Ok(())
    }

    /// Tries to apply an entry directly on the Raft task, which must not block. Returns `None` if
    /// the entry must be passed to the apply thread instead.
    fn try_apply_inline(
        &mut self,
        entry: &mut Entry,
        wants_replies: bool,
    ) -> io::Result<Option<AppliedReplies>> {
        if self.needs_reload || self.inline_backoff > 0 || !can_apply_inline(entry)? {
            return Ok(None);
        }

        let Some(mut changes) = self.state.try_begin() else { return Ok(None) };
        let mut output = EntryOutput::new(self.events.clone(), wants_replies);
        output.is_inline = true;
        let marker = self.evaluate(&mut changes, entry, &mut output);
        // Check `would_block` before `marker?`: an evaluation that was aborted to avoid blocking
        // also returns an error, which must not stop the node.
        if !changes.would_block() && !output.has_events && changes.try_commit(marker?) {
            return Ok(Some(self.publish_entry(entry.log_id, output)));
        }

        // The Raft task can't finish this entry, because the entry would block or has raised
        // events. Discard the changes; the apply thread will apply the entry from the start.
        self.needs_reload = true;
        self.inline_backoff = INLINE_BACKOFF_ENTRIES;
        Ok(None)
    }

    /// Runs the state machine on an entry, and collects the changed rows in `changes`. Returns the
    /// metadata (marker) that must be committed with them.
    fn evaluate(
        &mut self,
        changes: &mut Changes,
        entry: &mut Entry,
        output: &mut EntryOutput,
    ) -> io::Result<StateMarker> {
        let id = entry.log_id;
        output.is_already_reported = Some(id) <= self.last_log_id_at_startup;

        match &mut entry.payload {
            Payload::Blank => {}
            Payload::Membership(membership) => {
                self.membership_bytes = encode_membership(membership);
                let removes_member =
                    self.membership.nodes().any(|(node, _)| membership.get_node(node).is_none());
                self.membership = StoredMembership::new(Some(id), membership.clone());
                self.publish_members(removes_member);
            }
            Payload::Normal(proposal) => {
                let batch = decode_cached(proposal)?;
                self.evaluate_commands(changes, id, batch, output)?;
            }
        }

        self.last_applied = Some(id);
        Ok(self.build_marker(&id))
    }

    /// Runs the state machine on the commands of the entry `id`. A panic is returned as an error.
    fn evaluate_commands(
        &mut self,
        changes: &mut Changes,
        id: LogId,
        mut batch: Arc<CoreEntry>,
        output: &mut EntryOutput,
    ) -> io::Result<()> {
        // The first entry with commands in a term must not advance the clock for lock
        // leases, even if the leader has proposed an advance. Part of the time since the
        // previous entry passed under another leader.
        let term = id.committed_leader_id().term;
        let is_first_of_term = self.lease_term != Some(term);
        self.lease_term = Some(term);
        if is_first_of_term && batch.lease_advance.0 > 0 {
            Arc::make_mut(&mut batch).lease_advance = DurationMs(0);
        }

        // A deliberate bug that tests can enable: it makes this node's state differ from
        // the others'.
        if PlantedFault::DivergentReplica.is_planted() && output.wants_replies {
            Arc::make_mut(&mut batch).stamp.0 += 1;
        }

        // A follower computes replies, too, if its own callers are waiting for them.
        if self.progress.awaited_replies.contains(id) {
            output.wants_replies = true;
            output.awaited_entry = Some(Arc::clone(&batch));
        }

        let apply = || self.run_machine(changes, LogIndex(id.index()), &batch, output);
        match catch_unwind(AssertUnwindSafe(apply)) {
            Ok(Ok(())) => {}
            // The Raft task tried to apply the entry itself, and had to abort to avoid
            // blocking. No command is at fault, so don't log a failed command.
            Ok(Err(error)) if changes.would_block() => return Err(io::Error::other(error)),
            Ok(Err(ApplyError::UnsupportedLevel(unsupported))) => {
                self.progress.levels.record_unsupported(unsupported);
                return Err(io::Error::other(unsupported));
            }
            Ok(Err(ApplyError::Tables(error))) if error.0.is::<RowsError>() => {
                return Err(self.report_unreadable_state(id, &error_chain(&error)));
            }
            Ok(Err(error)) => {
                return Err(self.report_failure(id, &batch, &error_chain(&error)));
            }
            Err(_) => return Err(self.report_failure(id, &batch, "a rule panicked")),
        }

        output.command_count = batch.commands.len();
        let mut operations = batch.commands.iter().map(|command| &command.operation);
        output.sets_local_checks =
            operations.clone().any(|operation| matches!(operation, Operation::SetLocalChecks(_)));
        // A new tenant may have the name of a deleted one, whose clients a sweep has removed.
        output.changes_oauth_clients = operations.any(|operation| {
            matches!(operation, Operation::SetOauthClient(_) | Operation::CreateTenant(_))
        });
        Ok(())
    }

    /// Applies a batch with prefetching, and measures the steps of sweeps in it.
    fn run_machine(
        &mut self,
        changes: &mut Changes,
        index: LogIndex,
        batch: &CoreEntry,
        output: &mut EntryOutput,
    ) -> Result<(), ApplyError> {
        let has_steps = batch.commands.iter().any(|command| is_step(&command.operation));
        output.command_starts = has_steps.then(Vec::new);
        self.current_offset.store(0, Ordering::Relaxed);
        output.current_offset = Some(Arc::clone(&self.current_offset));

        let mut rows = Prefetcher {
            changes,
            state: &self.state,
            index,
            entry: batch,
            watchdog: self.watchdog.as_deref(),
            current_offset: &self.current_offset,
            next_offset: Cell::new(0),
        };
        self.machine.apply(&mut rows, index, batch, output)?;

        if let Some(mut times) = output.command_starts.take() {
            times.push(Instant::now());
            let mut replies = output.replies.iter();
            for (command, period) in batch.commands.iter().zip(times.windows(2)) {
                let elapsed = period[1] - period[0];
                self.progress.step_limits.record(&command.operation, replies.next(), elapsed);
            }
        }
        Ok(())
    }

    /// Returns the error for a failed read of this node's files. It names no command, because
    /// skipping one would lose a write and repair nothing.
    #[cold]
    fn report_unreadable_state(&self, id: LogId, reason: &str) -> io::Error {
        if let Some(watchdog) = &self.watchdog {
            watchdog.abandon_entry();
        }
        io::Error::other(format!(
            "the state's files can't be read at entry {}: {reason}. Check the disk, and restart \
             the node, which repairs damaged files",
            id.index()
        ))
    }

    /// Logs the command at which the state machine failed, and returns the error.
    #[cold]
    fn report_failure(&self, id: LogId, batch: &CoreEntry, reason: &str) -> io::Error {
        // The machine's position is that of the failed command, which gives its offset in the
        // entry.
        let meta = self.machine.meta();
        let first_position = Position::new(meta.base, LogIndex(id.index()), 0);
        let offset = meta.position.0.checked_sub(first_position.0).map(|offset| offset as usize);
        let suspect_command = match (&self.watchdog, offset) {
            (Some(watchdog), Some(offset)) => {
                watchdog.log_suspect(id, batch, offset, format_args!("{reason}"))
            }
            _ => None,
        };

        io::Error::other(match suspect_command {
            Some(command) => format!("command {command} can't be applied: {reason}"),
            None => format!("entry {} can't be applied: {reason}", id.index()),
        })
    }

    /// Publishes the results of an entry whose rows are now visible. Returns the replies.
    fn publish_entry(&self, id: LogId, output: EntryOutput) -> AppliedReplies {
        let EntryOutput {
            replies,
            costly_command_work,
            digest,
            lease_notices,
            lease_due,
            has_events,
            ..
        } = output;
        if let Some(watchdog) = &self.watchdog {
            watchdog.record_applied(id.index());
        }
        self.progress
            .applied_command_count
            .fetch_add(output.command_count as u64, Ordering::Relaxed);

        if output.changes_oauth_clients {
            self.progress.oauth_client_changes.fetch_add(1, Ordering::AcqRel);
        }
        if has_events && let Some(events) = &self.events {
            events.visible();
        }
        if let Some(digest) = digest {
            self.remember_digest(digest);
        }
        if let (Some(timeline), Some(start)) = (&self.progress.timeline, output.start) {
            let apply_period = Some((start, Instant::now()));
            timeline.record(id.index()..id.index() + 1, |times| times.applied = apply_period);
        }

        // Subscribers are notified before the reads that wait for this entry resume.
        if let Some(sink) = &self.events {
            for (tenant, db, notice) in output.key_notices {
                sink.key_notice(&tenant, db, notice);
            }
        }
        self.publish_progress(id.index());

        if let Some(due) = lease_due {
            self.progress.record_lease_due(due);
        }

        // Callers at the followers may be watching for this entry's events, or waiting for a lock.
        // So the leader must send the followers the new commit index without delay.
        if has_events || !lease_notices.is_empty() {
            self.progress.follower_waiters.record_waiter();
        }
        if let Some(sink) = &self.events {
            lease_notices.into_iter().for_each(|notice| sink.lease(notice));
            for (tenant, subject, event) in output.login_events {
                sink.login(&tenant, &subject, event);
            }
        }

        if let Some(entry) = &output.awaited_entry {
            self.progress.awaited_replies.deliver(id, entry, &replies);
        }

        let now = Instant::now();
        if let (Some(slow_entries), Some(start)) = (&self.slow_entries, output.start) {
            let command_count = output.command_count;
            let cost = ApplyCost { command_count, elapsed: now - start, waits: Waits::current() };
            slow_entries.record_apply(id.index(), &cost);
        }
        let elapsed = output.first_command_start.map(|start| now - start).unwrap_or_default();
        AppliedReplies { replies, costly: costly_command_work, elapsed }
    }

    fn build_marker(&self, id: &LogId) -> StateMarker {
        let marker_fields = MarkerMetadata {
            meta: self.machine.meta().clone(),
            applied: Some(log_id_to_parts(id)),
            membership_at: self.membership.log_id().as_ref().map(log_id_to_parts),
            membership: self.membership_bytes.clone(),
            leased_in: self.lease_term,
            level: self.machine.level().unwrap_or(self.progress.levels.in_force()),
        };
        StateMarker {
            index: id.index(),
            rows: self.machine.meta().rows,
            opaque: marker_fields.encode(),
        }
    }

    fn remember_digest(&self, digest: (Position, StateDigest)) {
        let mut digests = self.progress.digests.lock();
        if digests.len() >= DIGESTS_MAX {
            digests.pop_front();
        }
        digests.push_back(digest);
    }

    fn install(&mut self, file: &SnapshotFile) -> io::Result<()> {
        let received_base = file.received_base.lock().take();
        let result = match received_base {
            Some(received) => self.state.install_received(*received),
            None => self.state.install(&file.path),
        };
        let was_installed = match result {
            Ok(_) => true,
            // The entries applied meanwhile already cover the snapshot, so it is not needed.
            Err(StateError::NotNewer { .. }) => false,
            Err(error) => return Err(io::Error::other(error)),
        };

        self.progress.digests.lock().clear();
        self.progress.oauth_client_changes.fetch_add(1, Ordering::AcqRel);
        self.reload_from_state()?;
        if was_installed && let Some(sink) = &self.events {
            sink.snapshot_installed();
        }
        Ok(())
    }
}

/// Decodes a proposal's entry, and caches it in the proposal.
fn decode_cached(proposal: &mut Proposal) -> io::Result<Arc<CoreEntry>> {
    if let Some(entry) = &proposal.entry {
        return Ok(Arc::clone(entry));
    }
    let entry = Arc::new(codec::decode_entry(&proposal.bytes).map_err(io::Error::other)?);
    proposal.entry = Some(Arc::clone(&entry));
    Ok(entry)
}

/// Returns whether an entry touches so few rows that the Raft task may apply it directly, instead
/// of passing it to the apply thread.
fn can_apply_inline(entry: &mut Entry) -> io::Result<bool> {
    match &mut entry.payload {
        Payload::Blank => Ok(true),
        Payload::Normal(proposal) if proposal.bytes.len() <= SHORT_ENTRY_BYTES_MAX => {
            let entry = decode_cached(proposal)?;
            let is_short = |command: &Arc<Command>| command.operation.is_short();
            Ok(entry.commands.len() <= SHORT_ENTRY_COMMANDS_MAX
                && entry.commands.iter().all(is_short))
        }
        Payload::Normal(_) | Payload::Membership(_) => Ok(false),
    }
}

/// Collects the replies and notifications that applying one entry produces, and forwards its events
/// to the event sink.
#[derive(Default)]
struct EntryOutput {
    wants_replies: bool,
    /// The entry that is being applied. Set only on a follower that has forwarded some of the
    /// entry's commands, and computes the replies for its waiting callers itself.
    awaited_entry: Option<Arc<CoreEntry>>,
    replies: Vec<Reply>,
    costly_command_work: Vec<(usize, Work)>,
    /// When the state machine began to apply the entry's first command. Only measured if a caller
    /// waits for the entry's replies.
    first_command_start: Option<Instant>,
    /// When the state machine began to apply the current command. Only measured if a caller waits
    /// for the entry's replies.
    command_start: Option<Instant>,
    /// When each command began. Only measured if the entry has a step of a sweep.
    command_starts: Option<Vec<Instant>>,
    /// Passes the current command's offset to the [`Prefetcher`].
    current_offset: Option<Arc<AtomicUsize>>,
    command_count: usize,
    digest: Option<(Position, StateDigest)>,
    lease_notices: Vec<LeaseNotice>,
    key_notices: Vec<(TenantId, u8, KeyNotice)>,
    login_events: Vec<(TenantId, SubjectId, LoginEvent)>,
    lease_due: Option<LeaseMs>,
    start: Option<Instant>,
    /// Whether the entry may have changed the setting for local checks (token checks without a
    /// quorum). Such an entry always runs on the apply thread, never on the Raft task.
    sets_local_checks: bool,
    changes_oauth_clients: bool,
    /// Whether the entry raised any events.
    has_events: bool,
    /// Whether the entry was already in the log at startup, so that its events are not reported
    /// again.
    is_already_reported: bool,
    /// Whether the entry is being applied on the Raft task instead of the apply thread. The Raft
    /// task may abort the entry, so no events are passed to the event sink meanwhile.
    is_inline: bool,
    events: Option<Arc<dyn EventSink>>,
    watchdog: Option<Arc<ApplyWatchdog>>,
}

impl EntryOutput {
    fn new(events: Option<Arc<dyn EventSink>>, wants_replies: bool) -> Self {
        Self { events, wants_replies, start: Some(Instant::now()), ..Self::default() }
    }
}

impl ApplyObserver for EntryOutput {
    fn wants_replies(&self) -> bool {
        self.wants_replies
    }

    fn begin_command(&mut self, offset: usize) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.begin_command(offset);
        }
        if let Some(current_offset) = &self.current_offset {
            current_offset.store(offset, Ordering::Relaxed);
        }
        if let Some(command_starts) = &mut self.command_starts {
            command_starts.push(Instant::now());
        }
        self.command_start = self.wants_replies.then(Instant::now);
        self.first_command_start = self.first_command_start.or(self.command_start);
    }

    fn reply(&mut self, offset: usize, reply: Reply) {
        debug_assert_eq!(offset, self.replies.len(), "replies come in the order of the commands");
        self.replies.push(reply);
    }

    fn report_work(&mut self, offset: usize, work: Work) {
        let elapsed = self.command_start.map(|start| start.elapsed()).unwrap_or_default();
        self.costly_command_work.push((offset, timed_work(work, elapsed)));
    }

    fn digest(&mut self, position: Position, digest: StateDigest) {
        self.digest = Some((position, digest));
    }

    fn event(&mut self, event: Event) {
        self.has_events = true;
        if self.is_inline {
            return;
        }
        let Some(sink) = &self.events else { return };

        // Erasure events are reported even during a log replay: missing one would leave personal
        // data behind, whereas repeating one is harmless.
        if !self.is_already_reported || event.erases {
            sink.event(event);
        }
    }

    fn login(&mut self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        if self.is_already_reported {
            return;
        }
        let Some(sink) = &self.events else { return };

        if self.is_inline {
            // The Raft task is applying this entry, and may still abort it. So hold the event back
            // until the entry's rows are committed to the state.
            self.login_events.push((tenant.clone(), subject.clone(), event));
        } else {
            sink.login(tenant, subject, event);
        }
    }

    fn key_notice(&mut self, tenant: &TenantId, db: u8, notice: KeyNotice) {
        self.key_notices.push((tenant.clone(), db, notice));
    }

    fn lease(&mut self, notice: LeaseNotice) {
        if self.events.is_some() {
            self.lease_notices.push(notice);
        }
    }

    fn lease_due(&mut self, due: LeaseMs) {
        self.lease_due = Some(self.lease_due.map_or(due, |earlier| earlier.min(due)));
    }
}
