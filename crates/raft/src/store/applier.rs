//! Applies entries in order, and publishes their results: first the rows, then the replies.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use jeton_core::budget::Work;
use jeton_core::codec;
use jeton_core::command::{Command, Entry as CoreEntry, Operation};
use jeton_core::ids::{DurationMs, LeaseMs, LogIndex, Position, SubjectId, TenantId};
use jeton_core::local_checks::LocalCheckSetting;
use jeton_core::machine::{ApplyError, Machine};
use jeton_core::planted::Fault;
use jeton_core::reply::{Event, KeyNotice, LeaseNotice, LoginEvent, Replies, Reply, StateDigest};
use jeton_core::text::error_chain;
use jeton_storage::state::{Changes, Marker, State, StateError};
use openraft::storage::EntryResponder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::apply_watch::ApplyWatchdog;
use super::progress::Progress;
use super::snapshot::SnapshotFile;
use super::state_machine::{EventSink, MarkerForm, log_id_to_parts};
use crate::time::work::timed_work;
use crate::types::encoding::encode_membership;
use crate::types::{Applied, Entry, LogId, Payload, Proposal, StoredMembership, TypeConfig};

/// Maximum number of commands in a "short" entry. The Raft task applies short entries itself
/// (inline), instead of waking the apply thread.
const SHORT_ENTRY_COMMANDS_MAX: usize = 4;
/// Maximum encoded size of an entry that the Raft task applies inline.
const SHORT_ENTRY_BYTES_MAX: usize = 4 * 1024;
/// After the Raft task had to abort applying an entry inline, this many entries go straight to the
/// apply thread, because they are likely to block, too.
const INLINE_BACKOFF_ENTRIES: u32 = 64;
/// Number of recent state digests to keep.
const DIGESTS_MAX: usize = 64;

/// Entries to apply, with the callers that wait for their replies.
pub(crate) type Chunk = VecDeque<EntryResponder<TypeConfig>>;

/// A job for the apply thread.
pub(crate) enum Job {
    Apply(Chunk, oneshot::Sender<io::Result<()>>),
    Install(SnapshotFile, oneshot::Sender<io::Result<()>>),
    Applied(oneshot::Sender<io::Result<(Option<LogId>, StoredMembership)>>),
}

/// Applies committed entries to the state machine, and publishes their rows and replies.
pub(crate) struct Applier {
    machine: Machine,
    applied: Option<LogId>,
    membership: StoredMembership,
    membership_bytes: Bytes,
    /// The term of the last entry with commands. Lease time only advances within a term.
    lease_term: Option<u64>,
    state: State,
    progress: Arc<Progress>,
    events: Option<Arc<dyn EventSink>>,
    /// The id of the last log entry at startup. The events of entries up to this id are not
    /// reported again. If a new leader overwrites those entries, the new entries have higher ids,
    /// so their events are reported.
    reported_up_to: Option<LogId>,
    /// Whether an inline apply was aborted. The in-memory fields then reflect an entry that the
    /// state doesn't contain, and must be reloaded.
    is_ahead: bool,
    /// The number of upcoming entries that must not be applied inline.
    inline_backoff: u32,
    /// Logs commands that may stop the node. `None` in offline tools and simulations.
    watchdog: Option<Arc<ApplyWatchdog>>,
}

/// Applies entries outside of consensus, as a node would, but reports no events.
pub(crate) fn replay(
    state: &State,
    entries: impl IntoIterator<Item = io::Result<Entry>>,
) -> io::Result<()> {
    let mut applier = Applier::new(state.clone(), Arc::default(), None, None)?;
    entries.into_iter().try_for_each(|entry| applier.apply(entry?, false).map(drop))
}

impl Applier {
    /// Creates an applier that continues after the last entry that `state` contains.
    pub(crate) fn new(
        state: State,
        progress: Arc<Progress>,
        events: Option<Arc<dyn EventSink>>,
        reported_up_to: Option<LogId>,
    ) -> io::Result<Self> {
        let mut applier = Self {
            machine: Machine::new(),
            applied: None,
            membership: StoredMembership::default(),
            membership_bytes: Bytes::new(),
            lease_term: None,
            state,
            progress,
            events,
            reported_up_to,
            is_ahead: false,
            inline_backoff: 0,
            watchdog: None,
        };
        applier.restore()?;
        Ok(applier)
    }

    /// Attaches a watchdog. Replayed entries are then never applied inline, since only the apply
    /// thread is monitored.
    pub(crate) fn with_watchdog(self, watchdog: Option<Arc<ApplyWatchdog>>) -> Self {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index() + 1);
        let replayed = index(self.reported_up_to).saturating_sub(index(self.applied));
        let inline_backoff =
            watchdog.as_ref().map_or(0, |_| u32::try_from(replayed).unwrap_or(u32::MAX));
        Self { inline_backoff, watchdog, ..self }
    }

    pub(crate) fn run_job(&mut self, job: Job) {
        let ready = if std::mem::take(&mut self.is_ahead) { self.restore() } else { Ok(()) };

        // A caller that no longer waits is shutting down, so its result can be dropped.
        match job {
            Job::Apply(chunk, done) => {
                let _ = done.send(ready.and_then(|()| self.apply_chunk(chunk)));
            }
            Job::Install(file, done) => {
                let _ = done.send(ready.and_then(|()| self.install(&file)));
            }
            Job::Applied(done) => {
                let _ = done.send(ready.map(|()| (self.applied, self.membership.clone())));
            }
        }
    }

    /// Reloads the state machine's counters and the membership from the metadata stored with the
    /// state, and publishes them.
    fn restore(&mut self) -> io::Result<()> {
        let form = {
            let view = self.state.view();
            MarkerForm::from_marker(view.marker()).map_err(io::Error::other)?
        };
        let known = self.progress.levels.known;
        form.level.check_supported(known).map_err(io::Error::other)?;

        self.machine = Machine::restore(form.meta()).with_supported_level(known);
        self.progress.levels.set_in_force(form.level);
        self.applied = form.applied();
        self.membership = form.membership().map_err(io::Error::other)?;
        self.membership_bytes = form.membership;
        self.lease_term = form.leased_in;

        self.publish_members(self.membership.log_id() != self.progress.members().log_id());
        self.publish_checks()?;
        self.publish(self.applied.map_or(0, |id| id.index()));
        Ok(())
    }

    fn publish_members(&self, may_have_removed_member: bool) {
        if may_have_removed_member {
            self.progress.checks.send_modify(|checks| checks.removed_at = Some(Instant::now()));
        }
        *self.progress.membership.lock() = Arc::new(self.membership.clone());
    }

    /// Reads the local check setting from the committed rows, and publishes it if it has changed.
    fn publish_checks(&self) -> io::Result<()> {
        let setting = LocalCheckSetting::load(&self.state.view()).map_err(io::Error::other)?;
        if setting != self.progress.checks.borrow().setting {
            let now = Some(Instant::now());
            self.progress
                .checks
                .send_modify(|checks| (checks.setting, checks.changed_at) = (setting, now));
        }
        Ok(())
    }

    /// Publishes the applied index and the state machine's clocks to waiting readers. Call this
    /// only after the entry's rows are visible.
    fn publish(&self, index: u64) {
        let meta = self.machine.meta();
        self.progress.base.store(meta.base, Ordering::Release);
        let before = self.progress.clock.swap(meta.clock.0, Ordering::AcqRel);
        if meta.clock.0 < before {
            self.progress.clock_set_back_from.store(before, Ordering::Release);
        }

        self.progress.lease_clock.store(meta.lease_clock.0, Ordering::Release);
        self.progress.position.store(meta.position.0, Ordering::Release);
        if let Some(level) = self.machine.level() {
            self.progress.levels.set_in_force(level);
        }
        let term = self.applied.map_or(0, |id| id.committed_leader_id().term);
        self.progress.term.store(term, Ordering::Release);

        // Publish the index last, because it wakes the readers.
        self.progress.applied.send_replace(index);
    }

    fn apply_chunk(&mut self, chunk: Chunk) -> io::Result<()> {
        self.inline_backoff = self.inline_backoff.saturating_sub(chunk.len() as u32);
        for (entry, responder) in chunk {
            let applied = self.apply(entry, responder.is_some())?;
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    fn apply(&mut self, mut entry: Entry, wants_replies: bool) -> io::Result<Applied> {
        let mut changes = self.state.begin().map_err(io::Error::other)?;
        let mut out = EntryOutput::new(self.events.clone(), wants_replies, false);
        if let (Some(watchdog), Payload::Normal(proposal)) = (&self.watchdog, &mut entry.payload) {
            watchdog.begin_entry(entry.log_id, decode_cached(proposal)?);
            out.watchdog = Some(Arc::clone(watchdog));
        }

        let marker = self.evaluate(&mut changes, &mut entry, &mut out)?;
        if let Some(watchdog) = &self.watchdog {
            watchdog.end_entry(entry.log_id.index());
        }

        changes.commit(marker);
        if out.sets_checks {
            self.publish_checks()?;
        }
        Ok(self.publish_entry(entry.log_id, out))
    }

    /// Applies a chunk's leading short entries inline on the Raft task, which is faster than waking
    /// the apply thread. An entry qualifies if it takes microseconds, and blocks neither on the
    /// disk nor on a lock held during disk reads. If an entry turns out to be slow, it is aborted,
    /// and the apply thread starts it over.
    pub(crate) fn apply_short(&mut self, chunk: &mut Chunk) -> io::Result<()> {
        while let Some((entry, responder)) = chunk.front_mut() {
            let Some(applied) = self.try_apply(entry, responder.is_some())? else { break };
            if let Some((_, Some(responder))) = chunk.pop_front() {
                responder.send(applied);
            }
        }
        Ok(())
    }

    /// Tries to apply an entry without blocking. Returns `None` if the apply thread must apply it.
    fn try_apply(&mut self, entry: &mut Entry, wants_replies: bool) -> io::Result<Option<Applied>> {
        if self.is_ahead || self.inline_backoff > 0 || !is_short(entry)? {
            return Ok(None);
        }

        let Some(mut changes) = self.state.try_begin() else { return Ok(None) };
        let mut out = EntryOutput::new(self.events.clone(), wants_replies, true);
        let marker = self.evaluate(&mut changes, entry, &mut out);
        if !changes.would_block() && !out.has_events && changes.try_commit(marker?) {
            return Ok(Some(self.publish_entry(entry.log_id, out)));
        }

        // The entry would block or has raised events: discard its changes.
        self.is_ahead = true;
        self.inline_backoff = INLINE_BACKOFF_ENTRIES;
        Ok(None)
    }

    /// Runs the state machine on an entry, and collects the changed rows in `changes`. Returns the
    /// metadata (marker) that must be committed with them.
    fn evaluate(
        &mut self,
        changes: &mut Changes,
        entry: &mut Entry,
        out: &mut EntryOutput,
    ) -> io::Result<Marker> {
        let id = entry.log_id;
        out.reported = Some(id) <= self.reported_up_to;
        out.start = self.progress.timeline.is_some().then(Instant::now);

        match &mut entry.payload {
            Payload::Blank => {}
            Payload::Membership(membership) => {
                self.membership_bytes = encode_membership(membership);
                let removes =
                    self.membership.nodes().any(|node| membership.get_node(node.0).is_none());
                self.membership = StoredMembership::new(Some(id), membership.clone());
                self.publish_members(removes);
            }
            Payload::Normal(proposal) => {
                let mut core = decode_cached(proposal)?;
                // The first commands of a term must not advance the lease time, whatever the leader
                // has proposed. Part of the time since the previous entry passed under another
                // leader.
                let term = id.committed_leader_id().term;
                if self.lease_term.replace(term) != Some(term) && core.lease_advance.0 > 0 {
                    Arc::make_mut(&mut core).lease_advance = DurationMs(0);
                }

                if Fault::DivergentReplica.is_planted() && out.wants_replies {
                    Arc::make_mut(&mut core).stamp.0 += 1;
                }

                // A follower computes replies, too, if its own callers are waiting for them.
                if self.progress.awaited_replies.contains(id) {
                    (out.wants_replies, out.awaited) = (true, Some(Arc::clone(&core)));
                }

                let apply = || self.machine.apply(changes, LogIndex(id.index()), &core, out);
                match catch_unwind(AssertUnwindSafe(apply)) {
                    Ok(Ok(())) => {}
                    // The entry was applied inline and would have blocked. The command has not
                    // failed, so don't log it.
                    Ok(Err(error)) if changes.would_block() => return Err(io::Error::other(error)),
                    Ok(Err(ApplyError::UnsupportedLevel(beyond))) => {
                        self.progress.levels.record_unsupported(beyond);
                        return Err(io::Error::other(beyond));
                    }
                    Ok(Err(error)) => return Err(self.failure(id, &core, &error_chain(&error))),
                    Err(_) => return Err(self.failure(id, &core, "a rule panicked")),
                }

                out.commands = core.commands.len();
                let mut operations = core.commands.iter().map(|command| &command.operation);
                out.sets_checks =
                    operations.any(|operation| matches!(operation, Operation::SetLocalChecks(_)));
            }
        }

        self.applied = Some(id);
        Ok(self.marker(&id))
    }

    /// Logs the command at which the state machine failed, and returns the error.
    #[cold]
    fn failure(&self, id: LogId, core: &CoreEntry, reason: &str) -> io::Error {
        // The machine's position is that of the failed command, which gives its offset in the
        // entry.
        let meta = self.machine.meta();
        let first = Position::new(meta.base, LogIndex(id.index()), 0);
        let offset = meta.position.0.checked_sub(first.0).map(|offset| offset as usize);
        let suspect = self.watchdog.as_ref().zip(offset);
        let suspect = suspect.and_then(|(watchdog, offset)| {
            watchdog.log_suspect(id, core, offset, format_args!("{reason}"))
        });

        io::Error::other(match suspect {
            Some(command) => format!("command {command} can't be applied: {reason}"),
            None => format!("entry {} can't be applied: {reason}", id.index()),
        })
    }

    /// Publishes the results of an entry whose rows are now visible. Returns the replies.
    fn publish_entry(&self, id: LogId, out: EntryOutput) -> Applied {
        let EntryOutput { replies, costly, digest, notices, lease_due, has_events, .. } = out;
        if let Some(watchdog) = &self.watchdog {
            watchdog.record_applied(id.index());
        }
        self.progress.commands.fetch_add(out.commands as u64, Ordering::Relaxed);

        if has_events && let Some(events) = &self.events {
            events.visible();
        }
        if let Some(digest) = digest {
            self.remember_digest(digest);
        }
        if let (Some(timeline), Some(start)) = (&self.progress.timeline, out.start) {
            let applied = Some((start, Instant::now()));
            timeline.record(id.index()..id.index() + 1, |times| times.applied = applied);
        }

        // Subscribers are notified before the reads that wait for this entry resume.
        if let Some(sink) = &self.events {
            out.key_notices
                .into_iter()
                .for_each(|(tenant, db, notice)| sink.key_notice(&tenant, db, notice));
        }
        self.publish(id.index());

        if let Some(due) = lease_due {
            self.progress.record_lease_due(due);
        }

        // Watchers and lock waiters on followers need this entry, so send its commit without delay.
        if has_events || !notices.is_empty() {
            self.progress.follower_waiters.record_waiter();
        }
        if let Some(sink) = &self.events {
            notices.into_iter().for_each(|notice| sink.lease(notice));
            for (tenant, subject, event) in out.logins {
                sink.login(&tenant, &subject, event);
            }
        }

        if let Some(entry) = &out.awaited {
            self.progress.awaited_replies.deliver(id, entry, &replies);
        }
        let elapsed = out.first_command_start.map(|start| start.elapsed()).unwrap_or_default();
        Applied { replies, costly, elapsed }
    }

    fn marker(&self, id: &LogId) -> Marker {
        let form = MarkerForm {
            meta: self.machine.meta().clone(),
            applied: Some(log_id_to_parts(id)),
            membership_at: self.membership.log_id().as_ref().map(log_id_to_parts),
            membership: self.membership_bytes.clone(),
            leased_in: self.lease_term,
            level: self.machine.level().unwrap_or(self.progress.levels.in_force()),
        };
        Marker { index: id.index(), rows: self.machine.meta().rows, opaque: form.encode() }
    }

    fn remember_digest(&self, digest: (Position, StateDigest)) {
        let mut digests = self.progress.digests.lock();
        if digests.len() >= DIGESTS_MAX {
            digests.pop_front();
        }
        digests.push_back(digest);
    }

    fn install(&mut self, file: &SnapshotFile) -> io::Result<()> {
        let received = file.received.lock().take();
        let installed = match received {
            Some(received) => self.state.install_received(*received),
            None => self.state.install(&file.path),
        };
        let jumped = match installed {
            Ok(_) => true,
            // The entries applied meanwhile already cover the snapshot, so it is not needed.
            Err(StateError::NotNewer { .. }) => false,
            Err(error) => return Err(io::Error::other(error)),
        };

        self.progress.digests.lock().clear();
        self.restore()?;
        if jumped && let Some(sink) = &self.events {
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

/// Returns whether an entry touches so few rows that the Raft task may apply it inline.
fn is_short(entry: &mut Entry) -> io::Result<bool> {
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
    /// The entry being applied, if this node is a follower whose own callers wait for the entry's
    /// replies.
    awaited: Option<Arc<CoreEntry>>,
    replies: Vec<Reply>,
    costly: Vec<(usize, Work)>,
    /// When the entry's first command began. Only measured if replies are wanted.
    first_command_start: Option<Instant>,
    /// When the current command began. Only measured if replies are wanted.
    command_start: Option<Instant>,
    commands: usize,
    digest: Option<(Position, StateDigest)>,
    notices: Vec<LeaseNotice>,
    key_notices: Vec<(TenantId, u8, KeyNotice)>,
    logins: Vec<(TenantId, SubjectId, LoginEvent)>,
    lease_due: Option<LeaseMs>,
    start: Option<Instant>,
    /// Whether the entry may have changed the local check setting. Such an entry is never applied
    /// inline.
    sets_checks: bool,
    /// Whether the entry raised any events.
    has_events: bool,
    /// Whether the entry was already in the log at startup, so that its events are not reported
    /// again.
    reported: bool,
    /// Whether the Raft task applies the entry itself. That attempt may be aborted, so events are
    /// not forwarded.
    is_inline: bool,
    events: Option<Arc<dyn EventSink>>,
    watchdog: Option<Arc<ApplyWatchdog>>,
}

impl EntryOutput {
    fn new(events: Option<Arc<dyn EventSink>>, wants_replies: bool, is_inline: bool) -> Self {
        Self { events, wants_replies, is_inline, ..Self::default() }
    }
}

impl Replies for EntryOutput {
    fn wants_replies(&self) -> bool {
        self.wants_replies
    }

    fn begin_command(&mut self, offset: usize) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.begin_command(offset);
        }
        self.command_start = self.wants_replies.then(Instant::now);
        self.first_command_start = self.first_command_start.or(self.command_start);
    }

    fn reply(&mut self, offset: usize, reply: Reply) {
        debug_assert_eq!(offset, self.replies.len(), "replies come in the order of the commands");
        self.replies.push(reply);
    }

    fn report_work(&mut self, offset: usize, work: Work) {
        let took = self.command_start.map(|start| start.elapsed()).unwrap_or_default();
        self.costly.push((offset, timed_work(work, took)));
    }

    fn digest(&mut self, position: Position, digest: StateDigest) {
        self.digest = Some((position, digest));
    }

    fn event(&mut self, event: Event) {
        self.has_events = true;
        // Erasure events are reported even during a log replay: missing one would leave personal
        // data behind, whereas repeating one is harmless.
        let sink = self.events.as_ref().filter(|_| !self.is_inline);
        if let Some(sink) = sink.filter(|_| !self.reported || event.erases) {
            sink.event(event);
        }
    }

    fn login(&mut self, tenant: &TenantId, subject: &SubjectId, event: LoginEvent) {
        let sink = self.events.as_ref().filter(|_| !self.reported);
        match sink {
            // An inline apply may still be aborted, so hold the event back until the commit.
            Some(_) if self.is_inline => {
                self.logins.push((tenant.clone(), subject.clone(), event));
            }
            Some(sink) => sink.login(tenant, subject, event),
            None => {}
        }
    }

    fn key_notice(&mut self, tenant: &TenantId, db: u8, notice: KeyNotice) {
        self.key_notices.push((tenant.clone(), db, notice));
    }

    fn lease(&mut self, notice: LeaseNotice) {
        if self.events.is_some() {
            self.notices.push(notice);
        }
    }

    fn lease_due(&mut self, due: LeaseMs) {
        self.lease_due = Some(self.lease_due.map_or(due, |earlier| earlier.min(due)));
    }
}
