//! The batcher takes waiting commands from the queue. As leader it proposes them in batches, as
//! follower it forwards them.
//!
//! Only the leader forms batches (group commit). A batch starts when fewer than two are in flight.
//! Commands that arrive meanwhile fill the next batch. Batches therefore start as fast as fsyncs
//! and round trips complete, and few commands are ahead of a new revocation.
//!
//! Extra batches may start as long as the state machine keeps up: up to 32 full batches, or as many
//! small batches as fit into one round trip to a distant quorum. The thread that applies entries
//! delivers the replies directly to the callers' sinks.
//!
//! What can go wrong with a batch, and the result for its callers:
//!
//! | openraft's result | the batch was | its commands |
//! |---|---|---|
//! | fewer replies than commands | applied until its budget was spent | are requeued if unapplied |
//! | `ForwardToLeader` (also a new leader before its first quorum) | not proposed | are requeued |
//! | `LogEntryDiscarded` | perhaps proposed | are proposed again under their request ids |
//! | none, the callback is dropped | perhaps proposed | fail: outcome unknown |
//! | none until a caller's deadline | proposed | fail: deadline exceeded, sent |

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::budget::Work;

use jeton_core::command::{Command, Entry as CoreEntry, Operation};
use jeton_core::ids::UnixMs;
use jeton_core::level::Level;
use jeton_core::planted::PlantedFault;
use jeton_core::{caller_clock, outages};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::WriteCoordinator;
use super::command_queue::{BATCHES_MIN, PendingCommand, QueueBacklog};
use super::forwarding::LeaderLink;
use super::pacing::WorkCharge;
use crate::store::follower_waiters::APPEND_DELAY;
use crate::types::errors::ProposeError;
use crate::types::leadership::{Leadership, Role};
use crate::types::node_health::NodeHealth;
use crate::types::reply_sink::CommandLocation;
use crate::types::{AppliedReplies, Callback, LogId, Proposal, TypeConfig};

/// Largest number of full batches in flight.
const BATCHES_MAX: usize = 32;
/// Interval at which an idle leader proposes an empty entry.
const IDLE_ENTRY_INTERVAL: Duration = Duration::from_millis(outages::IDLE_ENTRY_INTERVAL.0);
/// Interval at which the batcher rechecks deadlines and tenants' rate limits while commands are
/// pending.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time that a caller should wait before it retries a costly command that was rejected after
/// being throttled for too long.
const SHED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Backoff after the leader or openraft has rejected a batch.
const REJECTION_BACKOFF: Duration = Duration::from_millis(5);
/// A batch that is in flight for this long may need a follower whose appends are being delayed.
const OVERDUE_BATCH_AGE: Duration = APPEND_DELAY.saturating_mul(2);

/// Batches that were proposed and have not completed yet.
#[derive(Default)]
pub(crate) struct OpenBatches {
    batches_by_id: Mutex<HashMap<u64, Arc<Batch>>>,
    next_id: AtomicU64,
}

struct Batch {
    /// The commands in log order. A slot becomes `None` when its command's deadline passes.
    pending: Mutex<Vec<Option<PendingCommand>>>,
    work_charges: Vec<WorkCharge>,
    earliest_deadline: Instant,
    proposed_at: Instant,
}

impl Batch {
    /// Notifies followers of the log locations of their forwarded commands.
    fn report_locations(&self, entry: LogId) {
        for (offset, pending) in self.pending.lock().iter().enumerate() {
            if let Some(pending) = pending.as_ref().filter(|pending| pending.forwarded_by.is_some())
            {
                pending.sink.on_appended(pending.tag, CommandLocation { entry, offset });
            }
        }
    }
}

impl OpenBatches {
    pub(crate) fn is_empty(&self) -> bool {
        self.batches_by_id.lock().is_empty()
    }

    /// Returns when the oldest batch in flight becomes overdue.
    fn overdue_at(&self) -> Option<Instant> {
        self.batches_by_id.lock().values().map(|batch| batch.proposed_at + OVERDUE_BATCH_AGE).min()
    }

    fn start(&self, pending: Vec<PendingCommand>) -> (u64, Arc<Batch>) {
        let earliest_deadline = pending.iter().map(|command| command.deadline).min();
        let proposed_at = Instant::now();
        let batch = Arc::new(Batch {
            earliest_deadline: earliest_deadline.unwrap_or(proposed_at),
            proposed_at,
            work_charges: pending.iter().map(WorkCharge::new).collect(),
            pending: Mutex::new(pending.into_iter().map(Some).collect()),
        });

        let batch_id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.batches_by_id.lock().insert(batch_id, Arc::clone(&batch));
        (batch_id, batch)
    }

    /// Removes and returns the proposed commands whose deadline has passed.
    fn take_expired(&self, now: Instant) -> Vec<PendingCommand> {
        let is_late = |batch: &&Arc<Batch>| batch.earliest_deadline <= now;
        let late_batches: Vec<_> =
            self.batches_by_id.lock().values().filter(is_late).cloned().collect();

        let mut expired_commands = Vec::new();
        for batch in late_batches {
            for slot in batch.pending.lock().iter_mut() {
                expired_commands.extend(slot.take_if(|pending| pending.deadline <= now));
            }
        }
        expired_commands
    }
}

/// Delivers a batch's outcome to its callers exactly once, even if openraft drops the callback.
struct BatchCompletion {
    writes: Arc<WriteCoordinator>,
    batch_id: u64,
    batch: Arc<Batch>,
    is_completed: bool,
}

impl BatchCompletion {
    fn complete(mut self, result: ClientWriteResult<TypeConfig>) {
        self.is_completed = true;
        match result {
            Ok(response) => {
                self.writes.replica.stage_latencies().commit.add(self.batch.proposed_at.elapsed());
                self.reply(response.data);
            }
            Err(ClientWriteError::ForwardToLeader(_)) => {
                self.writes.requeue_rejected(self.take_remaining())
            }
            Err(_) => self.writes.retry_in_doubt(self.take_remaining(), "the leader changed"),
        }
        self.close();
    }

    fn reply(&self, applied: AppliedReplies) {
        let AppliedReplies { replies, costly, elapsed } = applied;
        if costly.is_empty() {
            self.writes.queue.apply_speed.record(replies.len(), elapsed);
        }
        self.settle_work(replies.len(), &costly);

        let mut slots = std::mem::take(&mut *self.batch.pending.lock()).into_iter();
        for (reply, slot) in replies.into_iter().zip(slots.by_ref()) {
            if let Some(pending) = slot {
                self.writes.reply(pending, Ok(reply));
            }
        }

        // The remaining commands were not applied, because the entry's work budget ran out. Queue
        // them again for a later entry.
        if slots.len() > 0 {
            self.writes.queue.requeue(slots.flatten().collect());
        }
    }

    /// Counts the actual work of each command against its tenant's rate limit, if the command was
    /// costly or was expected to be costly. Only the first `applied_count` commands of the batch
    /// were applied.
    fn settle_work(&self, applied_count: usize, costly: &[(usize, Work)]) {
        // `costly` holds the offset and work of each costly command, in the order of the batch.
        let mut costly_command_work = costly.iter().peekable();
        for (offset, work_charge) in self.batch.work_charges.iter().enumerate() {
            let work =
                costly_command_work.next_if(|(index, _)| *index == offset).map(|(_, work)| *work);
            if work.is_some() || work_charge.is_prepaid() {
                let was_applied = offset < applied_count;
                let work = if was_applied { Some(work.unwrap_or_default()) } else { None };
                self.writes.queue.charge_actual_work(work_charge, work);
            }
        }
    }

    fn take_remaining(&self) -> Vec<PendingCommand> {
        std::mem::take(&mut *self.batch.pending.lock()).into_iter().flatten().collect()
    }

    /// Removes the batch from those in flight, and wakes the batcher to start the next one.
    fn close(&self) {
        self.writes.open_batches.batches_by_id.lock().remove(&self.batch_id);
        self.writes.queue.in_flight.fetch_sub(1, Ordering::AcqRel);
        self.writes.queue.wakeup.notify_one();
    }
}

impl Drop for BatchCompletion {
    fn drop(&mut self) {
        if !self.is_completed {
            self.writes.fail_all(
                self.take_remaining(),
                ProposeError::Unknown { why: "consensus stopped" },
            );
            self.close();
        }
    }
}

/// The state that the batcher's loop carries from one iteration to the next.
#[derive(Default)]
struct BatcherState {
    /// The term in which this node is the leader; `None` if it is not the leader.
    leader_term: Option<u64>,
    /// The earliest time at which a batch may start while [`BATCHES_MIN`] are already in flight.
    next_extra_batch_at: Option<Instant>,
    /// The time at which this leader proposes an empty entry, unless a batch starts earlier.
    next_idle_entry_at: Option<Instant>,
    /// The stream on which this follower forwards commands to the current leader.
    link: Option<LeaderLink>,
    /// Streams to former leaders with outstanding replies, and when each leader was replaced.
    draining_links: Vec<(Instant, LeaderLink)>,
}

impl BatcherState {
    fn links(&self) -> impl Iterator<Item = &LeaderLink> {
        self.link.iter().chain(self.draining_links.iter().map(|(_, link)| link))
    }

    /// Keeps the stream to the old leader open briefly for outstanding replies. Commands that get
    /// no reply are then sent to the new leader.
    fn retire_link(&mut self) {
        if let Some(link) = self.link.take() {
            self.draining_links.push((Instant::now(), link));
        }
    }

    fn prune_draining_links(&mut self, timeout: Duration) {
        self.draining_links.retain(|(since, link)| !link.is_idle() && since.elapsed() < timeout);
    }
}

impl WriteCoordinator {
    /// Runs the batcher until the node stops.
    pub(crate) async fn run_batcher(self: &Arc<Self>) {
        let mut leadership = self.replica.watch_leadership();
        let mut health = self.replica.watch_health();
        let mut batcher = BatcherState::default();
        loop {
            self.fail_expired(&batcher);
            let current = leadership.borrow_and_update().clone();
            self.process_queue(&mut batcher, &current).await;
            if matches!(*health.borrow_and_update(), NodeHealth::Failed(_) | NodeHealth::Removed(_))
            {
                self.fail_queued();
            }

            if self.last_batch_rejected.swap(false, Ordering::AcqRel) {
                tokio::time::sleep(REJECTION_BACKOFF).await;
                continue;
            }

            let mut next_check = self.next_wakeup(&batcher);
            match self.open_batches.overdue_at() {
                Some(at) if at > Instant::now() => next_check = next_check.min(at),
                Some(_) => self.replica.progress().follower_waiters.end_routine(),
                None => {}
            }

            // An idle batcher has no deadlines to check, and needs a timer only for its next empty
            // entry.
            let wake_at =
                if self.is_idle(&batcher) { batcher.next_idle_entry_at } else { Some(next_check) };
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = self.queue.wakeup.notified() => {}
                () = tokio::time::sleep_until(wake_at.unwrap_or(next_check)),
                    if wake_at.is_some() => {}
                changed = health.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Proposes or forwards the queued commands, depending on this node's role.
    async fn process_queue(self: &Arc<Self>, batcher: &mut BatcherState, leadership: &Leadership) {
        batcher.prune_draining_links(self.replica.config().timers.heartbeat);
        if !leadership.is_leader() && batcher.leader_term.take().is_some() {
            self.replica.timestamp_source().set_leader_since(None);
            batcher.next_idle_entry_at = None;
        }

        match &leadership.role {
            Role::Leader => {
                batcher.retire_link();
                if batcher.leader_term != Some(leadership.term) {
                    self.replica.timestamp_source().set_leader_since(Some(Instant::now()));
                    self.replica.forget_digests();
                    self.replica.progress().follower_waiters.end_routine();
                    batcher.leader_term = Some(leadership.term);
                }
                self.propose_queued(batcher).await;
                self.propose_idle_entry(batcher).await;
            }
            Role::Follower { leader, member } => {
                self.reject_forwarded();
                if batcher.link.as_ref().is_some_and(|link| !link.is_connected_to(*leader)) {
                    batcher.retire_link();
                }
                self.forward_queued(&mut batcher.link, *leader, member).await;
            }
            Role::Nobody => {
                batcher.retire_link();
                self.reject_forwarded();
            }
        }
    }

    /// Rejects the queued commands that other nodes have forwarded, so that those nodes resend them
    /// to the leader.
    fn reject_forwarded(&self) {
        let retry_after = REJECTION_BACKOFF;
        self.fail_all(self.queue.take_forwarded(), ProposeError::NotProposed { retry_after });
    }

    fn fail_queued(&self) {
        let reason = self.replica.not_serving_reason().unwrap_or_else(|| "it failed".into());
        self.fail_all(self.close_queue(), ProposeError::NotServing { why: reason });
    }

    fn is_idle(&self, batcher: &BatcherState) -> bool {
        !self.has_client_writes()
            && batcher.links().all(LeaderLink::is_idle)
            && self.undelivered.is_empty()
    }

    /// Returns the next wakeup time: when a batch may start, at most one check interval from now.
    fn next_wakeup(&self, batcher: &BatcherState) -> Instant {
        let now = Instant::now();
        let QueueBacklog { queued, has_full_batch } = self.queue.backlog();
        let may_start =
            has_full_batch || queued > 0 && self.queue.is_quorum_distant.load(Ordering::Relaxed);

        let next_check = now + EXPIRY_CHECK_INTERVAL;
        match batcher.next_extra_batch_at {
            Some(batch_at) if may_start && batch_at > now => batch_at.min(next_check),
            _ => next_check,
        }
    }

    fn fail_expired(&self, batcher: &BatcherState) {
        let now = Instant::now();
        let mut expired = self.queue.take_expired(now);
        expired.extend(self.undelivered.take_retries(|pending| pending.deadline <= now));
        self.fail_all(expired, ProposeError::DeadlineExceeded { sent: false });

        let expired_in_flight = self.open_batches.take_expired(now).into_iter();
        let expired_in_flight =
            expired_in_flight.chain(batcher.links().flat_map(|link| link.take_expired(now)));
        self.fail_all(expired_in_flight, ProposeError::DeadlineExceeded { sent: true });
    }

    /// Whether a batch may start in addition to the usual [`BATCHES_MIN`]. An extra batch only
    /// helps if the network is the bottleneck. If committed entries are waiting to be applied, it
    /// would just delay later revocations.
    fn can_start_extra_batch(&self, batcher: &BatcherState) -> bool {
        let committed_index =
            self.replica.raft().metrics().borrow_watched().local_committed.map(|id| id.index());
        batcher.next_extra_batch_at.is_none_or(|at| at <= Instant::now())
            && committed_index.unwrap_or_default() <= self.replica.applied_index() + 1
    }

    /// Proposes batches from the queue until it is empty, or no further batch may start.
    async fn propose_queued(self: &Arc<Self>, batcher: &mut BatcherState) {
        let window = self.replica.peer_table().pipeline_window(BATCHES_MIN);
        self.queue.is_quorum_distant.store(window.capacity > BATCHES_MIN, Ordering::Relaxed);
        loop {
            let QueueBacklog { queued, has_full_batch } = self.queue.backlog();
            let in_flight = self.queue.in_flight.load(Ordering::Acquire);
            let in_flight_max =
                if has_full_batch { BATCHES_MAX.max(window.capacity) } else { window.capacity };
            let can_start = in_flight < BATCHES_MIN
                || (in_flight < in_flight_max && self.can_start_extra_batch(batcher));
            if queued == 0 || !can_start || self.last_batch_rejected.load(Ordering::Acquire) {
                return;
            }

            let now = Instant::now();
            // There is no timestamp until a majority has reported its clocks. The voters report as
            // soon as they know this leader, and their reports wake the batcher.
            let Some(timestamp) = self.replica.leader_timestamp(now) else { return };

            // `shed` holds the costly commands that have been throttled for too long.
            let (batch, shed) = self.queue.take_paced(now, || self.replica.state().is_backlogged());
            self.fail_all(shed, ProposeError::Overloaded { retry_after: SHED_RETRY_DELAY });
            if batch.is_empty() {
                return;
            }

            let mut batch = self.filter_by_disk_space(batch);
            self.decline_late(&mut batch);
            self.undelivered.hold_retries(&mut batch);
            if !batch.is_empty() {
                // Delay the next extra batch by at least the time that this batch takes to apply.
                // If the state machine falls behind, the batcher then notices before it proposes
                // more.
                let apply_time = self.queue.apply_speed.time_for(batch.len());
                batcher.next_extra_batch_at = Some(now + apply_time.max(window.interval));
                batcher.next_idle_entry_at = Some(now + IDLE_ENTRY_INTERVAL);
                self.propose_batch(batch, timestamp).await;
            }
        }
    }

    /// Proposes an empty entry if this leader is idle, because the state machine treats a time gap
    /// between entries as an [outage](outages). No setting may turn this off: outages extend the
    /// grace period in which a rotated refresh token is still accepted, so idle time would keep
    /// stolen tokens usable.
    async fn propose_idle_entry(self: &Arc<Self>, batcher: &mut BatcherState) {
        let now = Instant::now();
        if now < *batcher.next_idle_entry_at.get_or_insert(now + IDLE_ENTRY_INTERVAL) {
            return;
        }
        batcher.next_idle_entry_at = Some(now + IDLE_ENTRY_INTERVAL);

        // Only a cluster at this feature level needs the entries. `MissingPulse` is a deliberate
        // bug that tests can enable.
        let needs_empty_entries = self.replica.progress().levels.in_force()
            >= Level::OF_INTERRUPTED_GRACE
            && !PlantedFault::MissingPulse.is_planted();
        // Propose no empty entry while a batch is still in flight, because commits have then
        // stalled. The state machine detects outages by the time gap between entries, and an empty
        // entry would hide this outage.
        let is_serving = self.open_batches.is_empty()
            && self.replica.is_serving_leader()
            && self.replica.health() != NodeHealth::Stopping
            && self.disk_space.full_disk_node().is_none();
        if needs_empty_entries
            && is_serving
            && let Some(timestamp) = self.replica.leader_timestamp(now)
        {
            self.propose_batch(Vec::new(), timestamp).await;
        }
    }

    /// Creates an entry, with the state of the clocks and disks if all members can read that.
    fn new_entry(&self, stamp: UnixMs, now: Instant, commands: Vec<Arc<Command>>) -> CoreEntry {
        let timestamps = self.replica.timestamp_source();
        let mut entry = CoreEntry::new(stamp, timestamps.lease_advance(now), commands);
        let level = self.replica.progress().levels.in_force();
        if level >= Level::OF_CLOCK_OFFSETS
            && let Some(cluster_ahead_ms) = timestamps.cluster_ahead_ms()
            && cluster_ahead_ms.unsigned_abs() >= caller_clock::OFFSET_STEP_MS
        {
            entry.hosts_ahead_ms = -cluster_ahead_ms;
        }
        entry.refuses_rotations =
            level >= Level::OF_REPORTED_FAILURES && self.disk_space.full_disk_node().is_some();
        entry
    }

    async fn propose_batch(self: &Arc<Self>, mut batch: Vec<PendingCommand>, stamp: UnixMs) {
        // Read the clock again, after the batch's last command has arrived, because this thread may
        // have been paused since the previous reading. With an older time, a lease could begin
        // before it was requested, and expire earlier than its holder expects.
        let now = Instant::now();
        for pending in &mut batch {
            pending.update_age(now);
        }

        let commands = batch.iter().map(|pending| Arc::clone(&pending.command)).collect();
        let entry = Arc::new(self.new_entry(stamp, now, commands));

        let follower_waiters = &self.replica.progress().follower_waiters;
        // Local checks read the rows of a follower without notifying the leader.
        let has_local_checks = self.replica.progress().checks.borrow().setting.is_on;
        if has_local_checks || !batch.iter().all(is_routine) {
            follower_waiters.end_routine();
        } else if self.open_batches.is_empty() {
            follower_waiters.begin_routine();
        }

        self.proposed_batches.fetch_add(1, Ordering::Relaxed);
        self.proposed_commands.fetch_add(batch.len() as u64, Ordering::Relaxed);
        self.queue.in_flight.fetch_add(1, Ordering::AcqRel);

        let (batch_id, batch) = self.open_batches.start(batch);
        let mut proposal = Proposal::from(entry);
        // Subscribed followers may apply the entry before this leader does. If they know where
        // their commands are in the log, they can reply to their callers themselves.
        if self.replica.commit_promises().has_subscribers() {
            let batch = Arc::clone(&batch);
            proposal.appended = Some(Arc::new(move |entry| batch.report_locations(entry)));
        }

        let completion =
            BatchCompletion { writes: Arc::clone(self), batch_id, batch, is_completed: false };
        let callback = Callback(Box::new(move |result| completion.complete(result)));
        // An error means that openraft has stopped. Dropping the callback has already failed the
        // batch's commands.
        if let Err(error) = self.replica.raft().client_write_ff(proposal, Some(callback)).await {
            tracing::debug!(%error, "can't propose the batch: consensus has stopped");
        }
    }

    /// Fails the commands that no longer fit because a disk filled up after they were queued.
    /// Returns the remaining commands.
    fn filter_by_disk_space(&self, batch: Vec<PendingCommand>) -> Vec<PendingCommand> {
        if self.disk_space.full_disk_node().is_none() {
            return batch;
        }

        let mut accepted_commands = Vec::with_capacity(batch.len());
        for pending in batch {
            match self.disk_space.disk_full_error(&pending) {
                Some(error) => self.reply(pending, Err(error)),
                None => accepted_commands.push(pending),
            }
        }
        accepted_commands
    }

    /// Registers a batch as permanently in flight, so that a test can simulate clients that are
    /// always writing.
    #[cfg(test)]
    pub(crate) fn start_endless_batch(&self) {
        self.open_batches.start(Vec::new());
    }
}

/// Whether the followers can learn of a command late: see [`crate::store::follower_waiters`]. If
/// such a command ends a login, its events make the leader notify the followers at once.
fn is_routine(pending: &PendingCommand) -> bool {
    matches!(
        pending.command.operation,
        Operation::CreateFamily(_)
            | Operation::Rotate(_)
            | Operation::Touch(_)
            | Operation::CreateSession(_)
            | Operation::TouchSession(_)
            | Operation::PutRecord(_)
            | Operation::LookUpRecord(_)
            | Operation::Consume(_)
            | Operation::SeenOnce(_)
            | Operation::DigestAt
    )
}
