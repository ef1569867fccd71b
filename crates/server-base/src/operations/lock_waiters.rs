//! Callers that wait at this node: for a lock, or for the result of a single flight.
//!
//! ```text
//!  caller ◀─ slot stays open ──┐
//!  reply QUEUED ──▶ by entry ──┤◀── notice of apply: settled ── answered at once
//!  Await        ──▶ by lock  ──┘◀── notice of apply: changed ── checked by the task
//! ```
//!
//! A caller that waits for a lock has an entry in the replicated queue. This module only stores
//! which callers to notify. The command that finds the lock free grants it, and every node that
//! applies that command notifies its own callers. A node's crash loses nothing that matters: the
//! caller retries at another node under the same request id, and finds its entry or its grant.
//!
//! If a caller disconnects or times out, its entry is withdrawn after [`WITHDRAW_DELAY`], unless it
//! has retried at another node meanwhile. The state machine decides that by the caller's latest
//! request.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jeton_core::command::{Command, Operation, Withdraw};
use jeton_core::ids::{LockName, Position, RequestId, TenantId};
use jeton_core::read;
use jeton_core::reply::{Done, Flight, LeaseNotice, Reply};
use jeton_raft::{Node, ProposeError, ReplySink};
use jeton_wire::Failure;
use jeton_wire::lock::r#await;
use jeton_wire::operation::{self, Kind, mark};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::query::FlightQuery;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::admission::Permit;
use crate::calls::failures::{self, unreadable};
use crate::operations::response_queue::{ResponseQueue, Slot};

/// Interval between scans for disconnected callers and expired deadlines.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long a lost caller has to retry at another node before its queue entry is withdrawn.
const LINGER: Duration = Duration::from_secs(2);
/// A node that has not been ready for this time sends its waiting callers to another one.
const UNREADY_MAX: Duration = Duration::from_secs(2);
/// Timeout for the command that withdraws a queue entry.
const WITHDRAW_DEADLINE: Duration = Duration::from_secs(30);

/// Identifies an `Acquire`.
#[derive(Clone)]
pub(crate) struct AcquireName {
    pub(crate) tenant: TenantId,
    pub(crate) lock: LockName,
    pub(crate) request: RequestId,
}

impl AcquireName {
    /// Returns the command's key, or `None` if it is not an `Acquire`.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        let Operation::Acquire(acquire) = &command.operation else { return None };
        let tenant = command.tenant.clone()?;
        let lock = acquire.lock.clone();
        Some(Self { tenant, lock, request: command.request.as_ref()?.id })
    }
}

/// Receives the reply to an `Acquire`, and forwards a final reply to the caller. If the caller was
/// queued, its slot stays open until the lock is granted or refused.
pub(crate) struct AcquireReplies {
    pub(crate) name: AcquireName,
    pub(crate) deadline: Instant,
    pub(crate) caller: Arc<ResponseQueue>,
    pub(crate) waiters: Arc<LockWaiters>,
}

impl ReplySink for AcquireReplies {
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
        match result {
            Ok(Reply { position, outcome: Ok(Done::Queued { asked }), .. }) => {
                let by = WaitingCaller::new(&self.caller, Slot(tag), self.deadline);
                self.waiters.enter(position, Waiting { name: self.name.clone(), asked, by });
            }
            result => self.caller.reply(tag, result),
        }
    }

    fn caller(&self) -> u64 {
        ReplySink::caller(&*self.caller)
    }
}

/// A caller whose slot stays open while it waits here.
pub(crate) struct WaitingCaller {
    queue: Weak<ResponseQueue>,
    slot: Slot,
    until: Instant,
}

impl WaitingCaller {
    pub(crate) fn new(queue: &Arc<ResponseQueue>, slot: Slot, until: Instant) -> Self {
        Self { queue: Arc::downgrade(queue), slot, until }
    }

    /// Returns the caller's response queue, unless the caller has disconnected.
    fn queue(&self) -> Option<Arc<ResponseQueue>> {
        self.queue.upgrade().filter(|queue| !queue.is_abandoned())
    }

    fn answer(&self, result: Result<Response, Failure>) {
        if let Some(queue) = self.queue.upgrade() {
            queue.complete(self.slot, result);
        }
    }
}

/// A caller that waits for a lock.
struct Waiting {
    name: AcquireName,
    /// The position of the request that the caller sent through this node.
    asked: Position,
    by: WaitingCaller,
}

/// A caller that waits for the result of a flight.
pub(crate) struct Awaiting {
    pub(crate) tenant: TenantId,
    pub(crate) asked: FlightQuery,
    pub(crate) by: WaitingCaller,
}

#[derive(Default)]
struct Inner {
    acquires: HashMap<Position, Vec<Waiting>>,
    flights: HashMap<(TenantId, LockName), Vec<Awaiting>>,
    /// Queue entries whose notice may have arrived before they were registered here.
    fresh: Vec<Position>,
    changed: HashSet<(TenantId, LockName)>,
    jumped: bool,
    lingering: Vec<(Instant, TenantId, Withdraw)>,
    closed: bool,
}

impl Inner {
    fn is_empty(&self) -> bool {
        self.acquires.is_empty() && self.flights.is_empty() && self.lingering.is_empty()
    }

    fn linger(&mut self, waiting: Waiting) {
        let AcquireName { tenant, lock, request } = waiting.name;
        let withdraw = Withdraw { lock, acquire: request, asked: Some(waiting.asked) };
        self.lingering.push((Instant::now() + LINGER, tenant, withdraw));
    }
}

/// The callers that wait at this node for a lock, or for the result of a flight.
#[derive(Default)]
pub struct LockWaiters {
    inner: Mutex<Inner>,
    more: Notify,
}

impl LockWaiters {
    /// Locks the state to add a caller. During shutdown, fails the caller instead and returns
    /// `None`.
    fn room_for(&self, caller: &WaitingCaller) -> Option<MutexGuard<'_, Inner>> {
        let inner = self.inner.lock();
        if !inner.closed {
            return Some(inner);
        }
        drop(inner);
        caller.answer(Err(failures::shutting_down()));
        None
    }

    /// Registers a caller that was queued at `queued_at`. Its slot stays open until the lock is
    /// granted or refused.
    fn enter(&self, place: Position, waiting: Waiting) {
        let Some(mut inner) = self.room_for(&waiting.by) else { return };
        inner.fresh.push(place);
        inner.acquires.entry(place).or_default().push(waiting);
        drop(inner);
        self.more.notify_one();
    }

    /// Adds a caller that waits for a result, and checks for the result once more.
    pub(crate) fn enter_flight(&self, awaiting: Awaiting) {
        let key = (awaiting.tenant.clone(), awaiting.asked.lock.clone());
        let Some(mut inner) = self.room_for(&awaiting.by) else { return };
        inner.changed.insert(key.clone());
        inner.flights.entry(key).or_default().push(awaiting);
        drop(inner);
        self.more.notify_one();
    }

    /// Handles a notice from the state machine about a lock.
    pub(crate) fn notice(&self, notice: LeaseNotice) {
        match notice {
            LeaseNotice::Settled { place, reply } => self.settle(place, &reply),
            LeaseNotice::Changed { tenant, lock } => {
                let mut inner = self.inner.lock();
                let key = (tenant, lock);
                if inner.flights.contains_key(&key) {
                    inner.changed.insert(key);
                    drop(inner);
                    self.more.notify_one();
                }
            }
        }
    }

    /// Checks all callers: the state was replaced as a whole, so anything may have changed.
    pub(crate) fn look_at_all(&self) {
        self.inner.lock().jumped = true;
        self.more.notify_one();
    }

    /// Sends the reply to all callers that wait on this queue entry.
    fn settle(&self, place: Position, reply: &Reply) {
        let mut inner = self.inner.lock();
        for waiting in inner.acquires.remove(&place).unwrap_or_default() {
            match waiting.by.queue() {
                Some(queue) => queue.reply(waiting.by.slot.0, Ok(reply.clone())),
                // The lock was granted to a caller that has gone.
                None if reply.outcome.is_ok() => inner.linger(waiting),
                None => {}
            }
        }
    }

    /// Fails all waiters, and accepts no more. They keep their queue entries, and retry at another
    /// node.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        let gone = (std::mem::take(&mut inner.acquires), std::mem::take(&mut inner.flights));
        drop(inner);
        let acquires = gone.0.into_values().flatten().map(|waiting| waiting.by);
        let flights = gone.1.into_values().flatten().map(|awaiting| awaiting.by);
        acquires.chain(flights).for_each(|by| by.answer(Err(failures::shutting_down())));
    }

    /// Sends waiting callers to another node, since this one gets no notices.
    fn send_elsewhere(&self) {
        let mut inner = self.inner.lock();
        let gone: Vec<Waiting> = inner.acquires.drain().flat_map(|(_, waiting)| waiting).collect();
        for waiting in gone {
            if let Some(queue) = waiting.by.queue() {
                let why = "this node has lost contact with the cluster";
                queue.reply(waiting.by.slot.0, Err(ProposeError::Unknown { why }));
            }
            inner.linger(waiting);
        }
    }

    /// Removes disconnected and timed-out callers, and withdraws the queue entries whose delay has
    /// passed.
    fn look_through(&self, node: &Node) {
        let now = Instant::now();
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let is_lost = |it: &mut Waiting| it.by.until <= now || it.by.queue().is_none();
        let lost: Vec<_> =
            inner.acquires.values_mut().flat_map(|all| all.extract_if(.., is_lost)).collect();
        inner.acquires.retain(|_, waiting| !waiting.is_empty());
        for waiting in lost {
            waiting.by.answer(Err(failures::overdue()));
            inner.linger(waiting);
        }
        for awaiting in inner.flights.values_mut() {
            awaiting.retain(|awaiting| awaiting.by.queue().is_some());
        }
        inner.flights.retain(|_, awaiting| !awaiting.is_empty());
        for (_, tenant, withdraw) in inner.lingering.extract_if(.., |(until, ..)| *until <= now) {
            let operation = Operation::Withdraw(withdraw);
            let command = Command { tenant: Some(tenant), request: None, operation };
            Permit::of_node().submit_and_forget(node, command, now + WITHDRAW_DEADLINE);
        }
    }

    /// Checks queue entries that may have been settled before they were registered here.
    fn look_at_places(&self, node: &Node, places: Vec<Position>) {
        for place in places {
            let name = self.inner.lock().acquires.get(&place).map(|w| w[0].name.clone());
            let Some(name) = name else { continue };
            let AcquireName { tenant, lock, request } = &name;
            let seen =
                node.view(|view, meta| read::settled(view, meta, tenant, lock, *request, place));
            match seen {
                Ok(Some(reply)) => self.settle(place, &reply),
                Ok(None) => {}
                // Only log the error. The caller waits until its deadline.
                Err(error) => drop(unreadable(&error)),
            }
        }
    }

    /// Checks whether these flights have results, and answers their callers.
    fn look_at_flights(&self, node: &Node, keys: impl IntoIterator<Item = (TenantId, LockName)>) {
        let now = Instant::now();
        for key in keys {
            let awaiting = self.inner.lock().flights.remove(&key).unwrap_or_default();
            let mut left = Vec::new();
            for awaiting in awaiting.into_iter().filter(|it| it.by.queue().is_some()) {
                let lock = &awaiting.asked.lock;
                let after = awaiting.asked.after;
                let mut position = Position::default();
                let seen = node.ask(|view, meta| {
                    position = meta.position;
                    read::flight(view, meta, &awaiting.tenant, lock, after)
                });
                let read = mark(position, None);
                match seen {
                    Ok(Ok(Flight::Flying(_))) if awaiting.by.until > now => left.push(awaiting),
                    Ok(Ok(flight)) => {
                        awaiting.by.answer(Ok(Response::Await(r#await::reply(read, flight))))
                    }
                    Ok(Err(refusal)) => {
                        awaiting.by.answer(operation::refuse(Kind::Await, read, refusal))
                    }
                    Err(error) => awaiting.by.answer(Err(unreadable(&error))),
                }
            }
            if !left.is_empty() {
                self.inner.lock().flights.entry(key).or_default().extend(left);
            }
        }
    }

    /// Returns when the task must run next even without a notice, or `None` if it is idle.
    fn next_look(&self, tick: Instant) -> Option<Instant> {
        let inner = self.inner.lock();
        if inner.is_empty() {
            return None;
        }
        let until = inner.flights.values().flatten().map(|awaiting| awaiting.by.until).min();
        Some(until.map_or(tick, |until| until.min(tick)))
    }

    /// Serves this node's waiting callers until the server ends.
    pub async fn run(self: Arc<Self>, node: Node) {
        let mut tick = Instant::now();
        let mut ready_at = Instant::now();
        loop {
            let next = self.next_look(tick);
            tokio::select! {
                biased;
                () = self.more.notified() => {}
                () = tokio::time::sleep_until(next.unwrap_or(tick)), if next.is_some() => {}
            }
            let now = Instant::now();
            let (fresh, changed) = {
                let mut inner = self.inner.lock();
                let all = std::mem::take(&mut inner.jumped);
                let mut fresh = std::mem::take(&mut inner.fresh);
                let mut changed = std::mem::take(&mut inner.changed);
                let over =
                    inner.flights.iter().filter(|(_, waiters)| waiters.iter().any(|waiter| waiter.by.until <= now));
                changed.extend(over.map(|(key, _)| key.clone()));
                if all {
                    fresh = inner.acquires.keys().copied().collect();
                    changed.extend(inner.flights.keys().cloned());
                }
                (fresh, changed)
            };
            self.look_at_places(&node, fresh);
            self.look_at_flights(&node, changed);
            if now < tick {
                continue;
            }
            tick = now + LOOK_EVERY;
            self.look_through(&node);
            // While nobody waited, nothing checked whether the node was ready.
            if node.status().ready() || next.is_none() {
                ready_at = now;
            } else if now.saturating_duration_since(ready_at) >= UNREADY_MAX {
                self.send_elsewhere();
            }
        }
    }
}
