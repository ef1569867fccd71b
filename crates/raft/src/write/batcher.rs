//! The batcher takes waiting commands from the queue. As leader it proposes them in batches, as
//! follower it forwards them.
//!
//! Only the leader forms batches (group commit). A batch starts when fewer than two are in flight.
//! Commands that arrive meanwhile fill the next one. So the fsync and the round trip in progress
//! set the pace, and a revocation finds little work ahead of it. While applying keeps up, further
//! batches start: up to 32 full ones, or as many short ones as fill the round trip to a distant
//! quorum. Replies go from the applying thread directly into the callers' sinks.
//!
//! What can go wrong with a batch, and the result for its callers:
//!
//! | openraft's result | the batch was | its commands |
//! |---|---|---|
//! | fewer replies than commands | applied until its budget was spent | that remain wait again |
//! | `ForwardToLeader` (also a fresh leader before its first quorum) | not proposed | wait again |
//! | `LogEntryDiscarded` | perhaps proposed | are proposed again under their request ids |
//! | none, the callback is dropped | perhaps proposed | are answered: outcome unknown |
//! | none until a caller's deadline | proposed | are answered: deadline exceeded, sent |

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::budget::Work;

use jeton_core::command::Entry as CoreEntry;
use jeton_core::ids::UnixMs;
use jeton_core::level::Level;
use jeton_core::outages;
use jeton_core::planted::Fault;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Writes;
use super::command_queue::{BATCHES_MIN, PendingCommand};
use super::forwarding::Link;
use super::pacing::WorkTicket;
use crate::types::errors::ProposeError;
use crate::types::leadership::{Leadership, Role};
use crate::types::node_health::Health;
use crate::types::reply_sink::CommandPlace;
use crate::types::{Applied, Callback, LogId, Proposal, TypeConfig};

/// Largest number of full batches in flight.
const BATCHES_MAX: usize = 32;
/// Interval at which an idle leader proposes an empty entry (a pulse).
const PULSE: Duration = Duration::from_millis(outages::PULSE.0);
/// How often deadlines and debts are checked while commands wait.
const TICK: Duration = Duration::from_millis(20);
/// Retry delay for a costly command that was shed from the queue.
const SHED_PAUSE: Duration = Duration::from_secs(1);
/// Backoff after the leader or openraft has rejected a batch.
const TURNED_AWAY_PAUSE: Duration = Duration::from_millis(5);

/// Batches that were proposed and have not completed yet.
#[derive(Default)]
pub(crate) struct OpenBatches {
    open: Mutex<HashMap<u64, Arc<Batch>>>,
    next: AtomicU64,
}

struct Batch {
    waiting: Mutex<Vec<Option<PendingCommand>>>,
    tickets: Vec<WorkTicket>,
    earliest: Instant,
}

impl Batch {
    /// Notifies followers of the log locations of their forwarded commands.
    fn name_places(&self, entry: LogId) {
        for (place, waiting) in self.waiting.lock().iter().enumerate() {
            if let Some(waiting) = waiting.as_ref().filter(|waiting| waiting.origin.is_some()) {
                waiting.sink.placed(waiting.tag, CommandPlace { entry, place });
            }
        }
    }
}

impl OpenBatches {
    pub(crate) fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }

    fn start(&self, waiting: Vec<PendingCommand>) -> (u64, Arc<Batch>) {
        let earliest = waiting.iter().map(|it| it.deadline).min();
        let batch = Arc::new(Batch {
            earliest: earliest.unwrap_or_else(Instant::now),
            tickets: waiting.iter().map(WorkTicket::of).collect(),
            waiting: Mutex::new(waiting.into_iter().map(Some).collect()),
        });
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(number, Arc::clone(&batch));
        (number, batch)
    }

    fn expired(&self, now: Instant) -> Vec<PendingCommand> {
        let is_late = |batch: &&Arc<Batch>| batch.earliest <= now;
        let late: Vec<_> = self.open.lock().values().filter(is_late).cloned().collect();
        let mut out = Vec::new();
        for batch in late {
            for slot in batch.waiting.lock().iter_mut() {
                out.extend(slot.take_if(|waiting| waiting.deadline <= now));
            }
        }
        out
    }
}

/// Delivers a batch's outcome to its callers exactly once, even if openraft drops the callback.
struct Completion {
    writes: Arc<Writes>,
    proposed: Instant,
    number: u64,
    batch: Arc<Batch>,
    answered: bool,
}

impl Completion {
    fn complete(mut self, result: ClientWriteResult<TypeConfig>) {
        self.answered = true;
        match result {
            Ok(written) => {
                self.writes.replica.stages().commit.add(self.proposed.elapsed());
                self.reply(written.data);
            }
            Err(ClientWriteError::ForwardToLeader(_)) => self.writes.turn_back(self.rest()),
            Err(_) => self.writes.repeat(self.rest(), "the leader changed"),
        }
        self.close();
    }

    fn reply(&self, applied: Applied) {
        let Applied { replies, costly, took } = applied;
        if costly.is_empty() {
            self.writes.queue.speed.note(replies.len(), took);
        }
        self.settle_work(replies.len(), &costly);
        let mut slots = std::mem::take(&mut *self.batch.waiting.lock()).into_iter();
        for (reply, slot) in replies.into_iter().zip(slots.by_ref()) {
            if let Some(waiting) = slot {
                self.writes.answer(waiting, Ok(reply));
            }
        }
        if slots.len() > 0 {
            self.writes.queue.give_back(slots.flatten().collect());
        }
    }

    /// Accounts for the work of the commands that were costly, or were expected to be.
    fn settle_work(&self, applied: usize, costly: &[(usize, Work)]) {
        let mut costly = costly.iter().peekable();
        for (place, ticket) in self.batch.tickets.iter().enumerate() {
            let work = costly.next_if(|(at, _)| *at == place).map(|(_, work)| *work);
            if work.is_some() || ticket.is_prepaid() {
                let work = (place < applied).then(|| work.unwrap_or_default());
                self.writes.queue.settle(ticket, work);
            }
        }
    }

    fn rest(&self) -> Vec<PendingCommand> {
        std::mem::take(&mut *self.batch.waiting.lock()).into_iter().flatten().collect()
    }

    fn close(&self) {
        self.writes.open_batches.open.lock().remove(&self.number);
        self.writes.queue.in_flight.fetch_sub(1, Ordering::AcqRel);
        self.writes.queue.more.notify_one();
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if !self.answered {
            self.writes.answer_all(self.rest(), ProposeError::Unknown { why: "consensus stopped" });
            self.close();
        }
    }
}

/// The batcher's own state.
#[derive(Default)]
struct BatcherState {
    /// The term that this node leads in.
    leading: Option<u64>,
    /// The earliest time at which an extra batch may start.
    further_at: Option<Instant>,
    /// As leader: when to propose an empty entry, unless a batch starts before.
    pulse_at: Option<Instant>,
    link: Option<Link>,
    /// Streams to former leaders with outstanding replies, and when each leader was replaced.
    draining: Vec<(Instant, Link)>,
}

impl BatcherState {
    fn links(&self) -> impl Iterator<Item = &Link> {
        self.link.iter().chain(self.draining.iter().map(|(_, link)| link))
    }

    /// Keeps the stream to the old leader open briefly for outstanding replies. Commands that get
    /// no reply are then sent to the new leader.
    fn retire_link(&mut self) {
        self.draining.extend(self.link.take().map(|link| (Instant::now(), link)));
    }

    fn give_up_former_leaders(&mut self, patience: Duration) {
        self.draining.retain(|(since, link)| !link.is_idle() && since.elapsed() < patience);
    }
}

impl Writes {
    /// Runs the batcher until the node stops.
    pub(crate) async fn run_batcher(self: &Arc<Self>) {
        let mut leadership = self.replica.watch_leadership();
        let mut health = self.replica.watch_health();
        let mut batcher = BatcherState::default();
        loop {
            self.answer_expired(&batcher);
            let now = leadership.borrow_and_update().clone();
            self.step(&mut batcher, &now).await;
            if matches!(*health.borrow_and_update(), Health::Failed(_) | Health::Removed(_)) {
                self.refuse_waiting();
            }
            if self.turned_away.swap(false, Ordering::AcqRel) {
                tokio::time::sleep(TURNED_AWAY_PAUSE).await;
                continue;
            }
            let next_check = self.next_check(&batcher);
            let wake_at = if self.is_idle(&batcher) { batcher.pulse_at } else { Some(next_check) };
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = self.queue.more.notified() => {}
                () = tokio::time::sleep_until(wake_at.unwrap_or(next_check)),
                    if wake_at.is_some() => {}
                changed = health.changed() => if changed.is_err() { return },
            }
        }
    }

    async fn step(self: &Arc<Self>, batcher: &mut BatcherState, leadership: &Leadership) {
        batcher.give_up_former_leaders(self.replica.config().timers.heartbeat);
        if !leadership.leads() && batcher.leading.take().is_some() {
            self.replica.stamps().change_of_leader(None);
            batcher.pulse_at = None;
        }
        match &leadership.role {
            Role::Leader => {
                batcher.retire_link();
                if batcher.leading != Some(leadership.term) {
                    self.replica.stamps().change_of_leader(Some(Instant::now()));
                    self.replica.forget_digests();
                    batcher.leading = Some(leadership.term);
                }
                self.propose_waiting(batcher).await;
                self.pulse(batcher).await;
            }
            Role::Follower { leader, member } => {
                self.turn_away_foreign();
                if batcher.link.as_ref().is_some_and(|link| !link.serves(*leader)) {
                    batcher.retire_link();
                }
                self.forward_waiting(&mut batcher.link, *leader, member).await;
            }
            Role::Nobody => {
                batcher.retire_link();
                self.turn_away_foreign();
            }
        }
    }

    fn turn_away_foreign(&self) {
        let retry_after = TURNED_AWAY_PAUSE;
        self.answer_all(self.queue.foreign(), ProposeError::NotProposed { retry_after });
    }

    fn refuse_waiting(&self) {
        let why = self.replica.not_serving().unwrap_or_else(|| "it failed".into());
        self.answer_all(self.queue.close(), ProposeError::NotServing { why });
    }

    fn is_idle(&self, batcher: &BatcherState) -> bool {
        !self.clients_write() && batcher.links().all(Link::is_idle)
    }

    /// Returns the next wakeup time: when a batch may start, at most one check interval from now.
    fn next_check(&self, batcher: &BatcherState) -> Instant {
        let now = Instant::now();
        let (waiting, full) = self.queue.waiting();
        let may_start = full || waiting > 0 && self.queue.is_far.load(Ordering::Relaxed);
        let further = batcher.further_at.filter(|at| *at > now && may_start);
        further.map_or(now + TICK, |at| at.min(now + TICK))
    }

    fn answer_expired(&self, batcher: &BatcherState) {
        let now = Instant::now();
        self.answer_all(self.queue.expired(now), ProposeError::DeadlineExceeded { sent: false });
        let sent = self.open_batches.expired(now).into_iter();
        let sent = sent.chain(batcher.links().flat_map(|link| link.expired(now)));
        self.answer_all(sent, ProposeError::DeadlineExceeded { sent: true });
    }

    /// Whether one more batch may start. It only helps while entries wait for the network. If
    /// they wait to be applied, it would just be in the way of later revocations.
    fn has_room_for_further_batch(&self, batcher: &BatcherState) -> bool {
        let committed =
            self.replica.raft().metrics().borrow_watched().local_committed.map(|id| id.index());
        batcher.further_at.is_none_or(|at| at <= Instant::now())
            && committed.unwrap_or_default() <= self.replica.applied_now() + 1
    }

    async fn propose_waiting(self: &Arc<Self>, batcher: &mut BatcherState) {
        let window = self.replica.distances().window(BATCHES_MIN);
        self.queue.is_far.store(window.most > BATCHES_MIN, Ordering::Relaxed);
        loop {
            let (waiting, full) = self.queue.waiting();
            let in_flight = self.queue.in_flight.load(Ordering::Acquire);
            let most = if full { BATCHES_MAX.max(window.most) } else { window.most };
            let starts = in_flight < BATCHES_MIN
                || (in_flight < most && self.has_room_for_further_batch(batcher));
            if waiting == 0 || !starts || self.turned_away.load(Ordering::Acquire) {
                return;
            }
            let now = Instant::now();
            // The voters report as soon as they know this leader, and that wakes the batcher.
            let Some(stamp) = self.replica.stamp(now) else { return };
            let (batch, shed) = self.queue.take_paced(now, || self.replica.state().is_crowded());
            self.answer_all(shed, ProposeError::Overloaded { retry_after: SHED_PAUSE });
            if batch.is_empty() {
                return;
            }
            let mut batch = self.with_room(batch);
            self.decline_late(&mut batch);
            if !batch.is_empty() {
                // Space the batches out, so that an apply backlog is detected in time.
                let applying = self.queue.speed.time_for(batch.len());
                batcher.further_at = Some(now + applying.max(window.apart));
                batcher.pulse_at = Some(now + PULSE);
                self.launch(batch, stamp).await;
            }
        }
    }

    /// Proposes an empty entry if this leader is idle, because the state machine takes a gap in the
    /// log for an [outage](outages). No setting may turn this off: idle time would then extend the
    /// grace of stolen tokens.
    async fn pulse(self: &Arc<Self>, batcher: &mut BatcherState) {
        let now = Instant::now();
        if now < *batcher.pulse_at.get_or_insert(now + PULSE) {
            return;
        }
        batcher.pulse_at = Some(now + PULSE);
        let is_needed = self.replica.progress().levels.in_force() >= Level::OF_INTERRUPTED_GRACE
            && !Fault::MissingPulse.is_planted();
        // An open batch means that commits have stalled, which must leave a gap in the log.
        let serves = self.open_batches.is_empty()
            && self.replica.leads_and_serves()
            && self.replica.health() != Health::Stopping
            && self.space.short_of_space().is_none();
        if is_needed
            && serves
            && let Some(stamp) = self.replica.stamp(now)
        {
            self.launch(Vec::new(), stamp).await;
        }
    }

    async fn launch(self: &Arc<Self>, mut batch: Vec<PendingCommand>, stamp: UnixMs) {
        // Read after the last command has arrived, however long this thread was paused before.
        // Otherwise a lease could begin before it was requested, and end before its holder's
        // deadline.
        let now = Instant::now();
        for waiting in &mut batch {
            waiting.age(now);
        }
        let entry = Arc::new(CoreEntry {
            stamp,
            lease_advance: self.replica.stamps().lease_advance(now),
            commands: batch.iter().map(|waiting| Arc::clone(&waiting.command)).collect(),
        });
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.commands.fetch_add(batch.len() as u64, Ordering::Relaxed);
        self.queue.in_flight.fetch_add(1, Ordering::AcqRel);
        let (number, batch) = self.open_batches.start(batch);
        let mut proposal = Proposal::from(entry);
        if self.replica.promises().have_listeners() {
            let batch = Arc::clone(&batch);
            proposal.appended = Some(Arc::new(move |entry| batch.name_places(entry)));
        }
        let completion =
            Completion { writes: Arc::clone(self), proposed: now, number, batch, answered: false };
        let callback = Callback(Box::new(move |result| completion.complete(result)));
        // An error means that openraft has stopped. Dropping the callback has already failed the
        // batch's commands.
        if let Err(error) = self.replica.raft().client_write_ff(proposal, Some(callback)).await {
            tracing::debug!(%error, "nothing can be proposed any more");
        }
    }

    /// Fails the commands that no longer fit because a disk filled up after they were queued.
    /// Returns the remaining commands.
    fn with_room(&self, batch: Vec<PendingCommand>) -> Vec<PendingCommand> {
        if self.space.short_of_space().is_none() {
            return batch;
        }
        let mut left = Vec::with_capacity(batch.len());
        for waiting in batch {
            match self.space.refused_for_space(&waiting) {
                Some(error) => self.answer(waiting, Err(error)),
                None => left.push(waiting),
            }
        }
        left
    }

    /// Starts a batch that never ends, as if clients were always writing.
    #[cfg(test)]
    pub(crate) fn start_endless_batch(&self) {
        self.open_batches.start(Vec::new());
    }
}
