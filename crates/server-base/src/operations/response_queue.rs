//! The pending operations of one caller, and the responses that are ready to be sent. Each pipeline
//! and each unary call has one queue.
//!
//! ```text
//!  open ──▶ slot ──(node: reply)──▶ replies ─┐
//!     └──(read done: complete)──────▶ done ───┴─▶ next() ─▶ one message
//! ```
//!
//! Once the slot table has grown, neither a slot nor a response costs an allocation. Responses that
//! become ready together are sent together. A slot completes exactly once: later responses for it
//! are dropped.
//!
//! Refusals by a limit are delayed, and occupy the queue until they are sent.
//!
//! The queue applies backpressure: if a caller doesn't read its responses, the server soon stops
//! reading its requests. Both the number of operations and the bytes of their responses are
//! limited. A response's size is unknown in advance, so a pending operation that may return stored
//! values counts as [`VALUE_WEIGHT`] operations.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::reply::Reply;
use jeton_raft::{ProposeError, ReplySink};
use jeton_wire::Failure;
use jeton_wire::operation::Kind;
use jeton_wire::pb::v1;
use jeton_wire::pipeline;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{Instant, timeout};
use tonic::Status;
use v1::operation_result::Response;

use crate::access::Caller;
use crate::admission::Requester;
use crate::limits::LimitRefusal;
use crate::metrics::Latencies;
use crate::operations::pending::Pending;
use crate::resources::accounts::{Account, Holding, Resource};
use crate::resources::unread_responses::{ROOM_PAUSE, Unread};
use crate::traces::traced_calls::TracedCalls;

/// How long after its deadline the queue fails an operation. Normally the node replies at the
/// deadline, with more details.
const OVERDUE: Duration = Duration::from_secs(1);
/// Interval between scans for overdue operations.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The weight of an operation whose response may contain stored values. It lets one connection hold
/// about 500 such responses, of 64 KiB each.
const VALUE_WEIGHT: usize = 16;

/// Returns how much of the queue's capacity a pending operation takes.
fn weight(kind: Kind) -> usize {
    match kind {
        Kind::Consume | Kind::LookUpRecord | Kind::Transact => VALUE_WEIGHT,
        _ => 1,
    }
}

/// Identifies a pending operation, and serves as its tag at the node. Unique within a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Slot(pub(crate) u64);

/// A reply of the node, with the operation that it answers.
pub(crate) type Replied = (Pending, Result<Reply, ProposeError>);

/// A batch of results that are ready to be sent.
#[derive(Default)]
pub struct Ready {
    /// Replies that have yet to be converted into results.
    pub(crate) replies: Vec<Replied>,
    /// Finished results.
    pub(crate) done: Vec<v1::OperationResult>,
    /// Operations that were not answered in time.
    pub(crate) overdue: Vec<Pending>,
    /// The memory that the batch occupies until it is sent.
    pub room: Room,
}

/// The byte count and page permits of unsent results, released on drop.
#[derive(Default)]
pub struct Room {
    held: Option<Holding>,
    pages: Vec<OwnedSemaphorePermit>,
}

impl Room {
    /// Returns the guard that counts the results' bytes as unread.
    pub fn bytes(&mut self, unread: &Unread) -> &mut Holding {
        self.held.get_or_insert_with(|| unread.hold(0))
    }
}

impl Ready {
    fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.done.is_empty() && self.overdue.is_empty()
    }
}

#[derive(Default)]
struct Entry {
    /// Incremented on each reuse of the entry, which makes slots unique.
    uses: u32,
    pending: Option<Pending>,
}

#[derive(Default)]
struct Inner {
    places: Vec<Entry>,
    free: Vec<u32>,
    /// Counts the pending operations as outstanding on this node. Always set in a queue.
    open: Option<Holding>,
    /// The sum of the weights of all pending operations.
    weight: usize,
    replies: Vec<Replied>,
    done: Vec<v1::OperationResult>,
    /// Results to be sent later, the earliest first.
    later: VecDeque<(Instant, v1::OperationResult)>,
    room: Room,
    closed: bool,
    /// The status that ends the stream after all responses.
    end: Option<Status>,
    abandoned: bool,
    /// When to scan for overdue operations next, however busy the queue is.
    look_at: Option<Instant>,
}

impl Inner {
    fn held(&self) -> usize {
        self.weight + self.replies.len() + self.done.len() + self.later.len()
    }

    /// Moves delayed results that are due to the finished ones.
    fn bring(&mut self, now: Instant) {
        while let Some((_, result)) = self.later.pop_front_if(|(at, _)| *at <= now) {
            self.done.push(result);
        }
    }

    fn close_slot(&mut self, slot: Slot) -> Option<Pending> {
        let at = (slot.0 & u64::from(u32::MAX)) as usize;
        let uses = (slot.0 >> 32) as u32;
        self.places.get(at).filter(|place| place.uses == uses)?;
        self.close_at(at)
    }

    fn close_at(&mut self, at: usize) -> Option<Pending> {
        let pending = self.places[at].pending.take()?;
        self.free.push(at as u32);
        if let Some(open) = &mut self.open {
            open.give_back(1);
        }
        self.weight -= weight(pending.kind);
        Some(pending)
    }

    /// Removes and returns the overdue operations, if a scan is due.
    fn overdue(&mut self, now: Instant) -> Vec<Pending> {
        if now < *self.look_at.get_or_insert(now + LOOK_EVERY) {
            return Vec::new();
        }
        self.look_at = Some(now + LOOK_EVERY);
        let is_late = |place: &Entry| {
            place.pending.as_ref().is_some_and(|pending| pending.deadline + OVERDUE < now)
        };
        let late: Vec<_> = (0..self.places.len()).filter(|at| is_late(&self.places[*at])).collect();
        late.into_iter().filter_map(|at| self.close_at(at)).collect()
    }
}

/// The pending operations of one caller, and its unsent responses.
pub struct ResponseQueue {
    inner: Mutex<Inner>,
    ready: Notify,
    room: Notify,
    /// The connection's unread responses. While they exceed their limit, no requests are read.
    pub unread: Arc<Unread>,
    held_max: usize,
    latencies: Arc<Latencies>,
    pub who: Requester,
    pub traced: TracedCalls,
}

/// Counts the outstanding operations of the whole server, and how long finished ones took.
#[derive(Clone, Default)]
pub(crate) struct Gauge {
    pub(crate) node: Arc<Account>,
    pub(crate) latencies: Arc<Latencies>,
}

impl ResponseQueue {
    /// Creates a queue for up to `capacity` operations and responses.
    pub(crate) fn new(
        held_max: usize,
        gauge: Gauge,
        unread: Arc<Unread>,
        who: Requester,
    ) -> Arc<Self> {
        let Gauge { node, latencies } = gauge;
        let open = Some(Holding::none(node, Resource::Operations));
        Arc::new(Self {
            inner: Mutex::new(Inner { open, ..Inner::default() }),
            ready: Notify::new(),
            room: Notify::new(),
            unread,
            held_max,
            latencies,
            who,
            traced: TracedCalls::default(),
        })
    }

    /// Returns the caller that the queue belongs to.
    pub fn who(&self) -> &Caller {
        &self.who.caller
    }

    /// Opens a slot for an operation.
    pub(crate) fn open(&self, pending: Pending) -> Slot {
        let mut inner = self.inner.lock();
        if let Some(open) = &mut inner.open {
            open.add(1);
        }
        inner.weight += weight(pending.kind);
        let at = match inner.free.pop() {
            Some(at) => at as usize,
            None => {
                inner.places.push(Entry::default());
                inner.places.len() - 1
            }
        };
        let place = &mut inner.places[at];
        place.uses = place.uses.wrapping_add(1);
        place.pending = Some(pending);
        Slot((u64::from(place.uses) << 32) | at as u64)
    }

    /// Completes an operation whose reply has already left the queue, once `response` is ready.
    pub(crate) fn complete_later(
        self: &Arc<Self>,
        pending: Pending,
        response: impl Future<Output = Result<Response, Failure>> + Send + 'static,
    ) {
        let queue = Arc::clone(self);
        let slot = self.open(pending);
        tokio::spawn(async move { queue.complete(slot, response.await) });
    }

    /// Closes a slot, and queues its response.
    pub(crate) fn complete(&self, slot: Slot, result: Result<Response, Failure>) {
        self.complete_page(slot, result, None);
    }

    /// Closes a slot, and queues its response with the page permit that it holds until it is sent.
    pub(crate) fn complete_page(
        &self,
        slot: Slot,
        result: Result<Response, Failure>,
        page: Option<OwnedSemaphorePermit>,
    ) {
        let mut inner = self.inner.lock();
        let Some(pending) = inner.close_slot(slot) else { return };
        self.latencies.add(pending.kind, pending.received);
        if inner.abandoned {
            return;
        }
        let result = result_of(pending.tag, result);
        inner.room.bytes(&self.unread).add(pipeline::result_len(&result));
        inner.room.pages.extend(page);
        inner.done.push(result);
        drop(inner);
        self.ready.notify_one();
    }

    /// Waits until the connection may buffer more responses. Returns `false` on timeout, or if the
    /// queue was abandoned.
    pub(crate) async fn has_room(&self, until: Instant) -> bool {
        self.unread.room(until).await && !self.is_abandoned()
    }

    /// Acquires a permit for a page of a listing. Returns `None` on timeout, or if the queue was
    /// abandoned.
    pub(crate) async fn page(&self, until: Instant) -> Option<OwnedSemaphorePermit> {
        self.unread.piped_page(until).await.filter(|_| !self.is_abandoned())
    }

    /// Closes a slot that is not needed: its operation was answered in another way.
    pub(crate) fn withdraw(&self, slot: Slot) {
        self.inner.lock().close_slot(slot);
        self.ready.notify_one();
    }

    /// Queues the response to an operation that never had a slot.
    pub(crate) fn answer(&self, tag: u64, result: Result<Response, Failure>) {
        self.inner.lock().done.push(result_of(tag, result));
        self.ready.notify_one();
    }

    /// Sends the refusal of an operation that exceeded a limit, after a delay.
    pub(crate) fn hold_off(&self, tag: u64, LimitRefusal { failure, until }: LimitRefusal) {
        let later = &mut self.inner.lock().later;
        let at = later.back().map_or(until, |(last, _)| until.max(*last));
        later.push_back((at, result_of(tag, Err(failure))));
        self.ready.notify_one();
    }

    /// Accepts no more operations. The stream ends with `final_status`, if any, after all
    /// responses.
    pub fn close(&self, end: Option<Status>) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        inner.end = end;
        drop(inner);
        self.ready.notify_one();
    }

    /// Takes the status that ends the stream.
    pub fn take_end(&self) -> Option<Status> {
        self.inner.lock().end.take()
    }

    /// Drops all responses, since the caller no longer reads them.
    pub fn abandon(&self) {
        let mut inner = self.inner.lock();
        inner.abandoned = true;
        let left = (
            std::mem::take(&mut inner.replies),
            std::mem::take(&mut inner.done),
            std::mem::take(&mut inner.later),
            std::mem::take(&mut inner.room),
        );
        drop(inner);
        drop(left);
        self.room.notify_waiters();
    }

    /// Whether the caller no longer reads responses.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.inner.lock().abandoned
    }

    /// Whether no operation is pending and no response waits.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.inner.lock().held() == 0
    }

    /// Waits until the queue can accept more operations. Returns `false` if it was abandoned.
    pub async fn room(&self) -> bool {
        loop {
            let mut freed = std::pin::pin!(self.room.notified());
            // Registers before the check, so that no notification is missed between check and wait.
            freed.as_mut().enable();
            {
                let inner = self.inner.lock();
                if inner.abandoned {
                    return false;
                }
                if inner.held() < self.held_max && !self.unread.is_full() {
                    return true;
                }
            }
            // Poll, because memory freed by the connection's other streams sends no notification.
            let _ = timeout(ROOM_PAUSE, freed).await;
        }
    }

    /// Waits for the next batch of results. Returns `None` once the queue is closed and drained.
    pub async fn next(&self) -> Option<Ready> {
        loop {
            let look_at = {
                let mut inner = self.inner.lock();
                let now = Instant::now();
                inner.bring(now);
                let ready = Ready {
                    overdue: inner.overdue(now),
                    replies: std::mem::take(&mut inner.replies),
                    done: std::mem::take(&mut inner.done),
                    room: std::mem::take(&mut inner.room),
                };
                if !ready.is_empty() {
                    drop(inner);
                    self.room.notify_waiters();
                    return Some(ready);
                }
                let later = inner.later.front().map(|(at, _)| *at);
                let owes_nothing = inner.places.len() == inner.free.len() && later.is_none();
                if inner.closed && owes_nothing {
                    return None;
                }
                let look_at = inner.look_at.unwrap_or(now + LOOK_EVERY);
                later.map_or(look_at, |later| later.min(look_at))
            };
            tokio::select! {
                biased;
                () = self.ready.notified() => {}
                () = tokio::time::sleep_until(look_at) => {}
            }
        }
    }
}

/// Wraps a response or failure in its protobuf message.
pub(crate) fn result_of(tag: u64, result: Result<Response, Failure>) -> v1::OperationResult {
    let response = result.unwrap_or_else(|failure| Response::Failure(failure.into()));
    v1::OperationResult { tag, response: Some(response) }
}

impl ReplySink for ResponseQueue {
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
        let mut inner = self.inner.lock();
        let Some(pending) = inner.close_slot(Slot(tag)) else { return };
        self.latencies.add(pending.kind, pending.received);
        pending.permit.note_reply(&result);
        if inner.abandoned {
            return;
        }
        if let Ok(reply) = &result
            && let bytes @ 1.. = reply.stored_bytes()
        {
            inner.room.bytes(&self.unread).add(bytes);
        }
        inner.replies.push((pending, result));
        drop(inner);
        self.ready.notify_one();
    }

    fn caller(&self) -> u64 {
        self.who.number()
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::{Position, UnixMs};
    use jeton_core::reply::{ConsumedRecord, Done};

    use super::*;
    use crate::operations::pending::Followup;

    fn pending(tag: u64) -> Pending {
        let received = Instant::now();
        let deadline = received + Duration::from_secs(60);
        Pending {
            tenant: "".into(),
            tag,
            kind: Kind::Touch,
            received,
            deadline,
            needs: Followup::Nothing,
            minted: None,
            permit: crate::admission::Permit::of_node(),
        }
    }

    fn unknown() -> Result<Reply, ProposeError> {
        Err(ProposeError::Unknown { why: "test" })
    }

    #[tokio::test]
    async fn answers_that_are_ready_together_leave_together() {
        let queue =
            ResponseQueue::new(8, Gauge::default(), Unread::unbounded(), Requester::default());
        let first = queue.open(pending(1));
        let second = queue.open(pending(2));
        queue.reply(second.0, unknown());
        queue.reply(first.0, unknown());
        queue.close(None);
        let ready = queue.next().await.expect("two answers");
        assert_eq!(ready.replies.iter().map(|(p, _)| p.tag).collect::<Vec<_>>(), [2, 1]);
        assert!(queue.next().await.is_none());
    }

    #[tokio::test]
    async fn a_slot_is_answered_once_even_after_its_place_was_used_again() {
        let queue =
            ResponseQueue::new(8, Gauge::default(), Unread::unbounded(), Requester::default());
        let first = queue.open(pending(1));
        queue.reply(first.0, unknown());
        let second = queue.open(pending(2));
        assert_ne!(first, second);
        queue.reply(first.0, unknown());
        queue.complete(first, Err(Failure::from(jeton_wire::Violation::new("f", "d"))));
        let ready = queue.next().await.expect("one answer");
        assert_eq!((ready.replies.len(), ready.done.len()), (1, 0));
        queue.reply(second.0, unknown());
        let ready = queue.next().await.expect("the other answer");
        assert_eq!(ready.replies[0].0.tag, 2);
    }

    #[tokio::test]
    async fn a_full_queue_has_no_room_until_answers_left() {
        let queue =
            ResponseQueue::new(1, Gauge::default(), Unread::unbounded(), Requester::default());
        let slot = queue.open(pending(1));
        queue.reply(slot.0, unknown());
        let waits = tokio::spawn({
            let queue = queue.clone();
            async move { queue.room().await }
        });
        tokio::task::yield_now().await;
        assert!(!waits.is_finished(), "ready answers that have not left take room");
        assert!(queue.next().await.is_some());
        assert!(waits.await.expect("no panic"), "room was made");
        assert!(queue.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_limit_refuses_leaves_after_a_pause_and_holds_up_nothing_else() {
        let queue =
            ResponseQueue::new(2, Gauge::default(), Unread::unbounded(), Requester::default());
        let begin = Instant::now();
        let failure = Failure::from(jeton_wire::Violation::new("f", "d"));
        queue.hold_off(1, LimitRefusal { failure, until: begin + Duration::from_secs(1) });
        queue.answer(2, Err(Failure::from(jeton_wire::Violation::new("f", "d"))));
        queue.close(None);
        assert_eq!(queue.next().await.expect("the answer").done[0].tag, 2);
        assert_eq!(Instant::now(), begin);
        assert_eq!(queue.next().await.expect("the refusal").done[0].tag, 1);
        assert_eq!(Instant::now(), begin + Duration::from_secs(1));
        assert!(queue.next().await.is_none());
    }

    fn consumed(bytes: usize) -> Result<Reply, ProposeError> {
        let record = ConsumedRecord {
            value: vec![7; bytes].into(),
            created_at: UnixMs(1),
            origin: Position(1),
            authenticated_at: None,
            expires_at: None,
        };
        let outcome = Ok(Done::Consumed(Box::new(record)));
        Ok(Reply { position: Position(1), at: UnixMs(1), outcome })
    }

    #[tokio::test(start_paused = true)]
    async fn large_answers_to_writes_that_nobody_takes_leave_no_room_for_more() {
        let unread = Unread::unbounded();
        let queue =
            ResponseQueue::new(1_000, Gauge::default(), Arc::clone(&unread), Requester::default());
        let soon = Duration::from_millis(100);
        let slots = [1, 2].map(|tag| queue.open(pending(tag)));
        for slot in &slots {
            assert!(timeout(soon, queue.room()).await.is_ok());
            queue.reply(slot.0, consumed(16 << 20));
        }
        assert!(timeout(soon, queue.room()).await.is_err(), "{} bytes lie there", unread.holds());
        drop(queue.next().await);
        assert!(timeout(soon, queue.room()).await.is_ok(), "they were taken");
        // A response that may contain a value counts before it arrives.
        for tag in 0..1_000 / VALUE_WEIGHT as u64 + 1 {
            queue.open(Pending { kind: Kind::LookUpRecord, ..pending(tag) });
        }
        assert!(timeout(soon, queue.room()).await.is_err());
    }

    #[tokio::test]
    async fn a_wait_for_room_ends_when_nobody_takes_answers() {
        let gauge = Gauge::default();
        let queue = ResponseQueue::new(1, gauge.clone(), Unread::unbounded(), Requester::default());
        queue.open(pending(1));
        assert_eq!(gauge.node.taken(Resource::Operations), 1);
        let waits = tokio::spawn({
            let queue = queue.clone();
            async move { queue.room().await }
        });
        tokio::task::yield_now().await;
        queue.abandon();
        assert!(!waits.await.expect("no panic"));
        drop(queue);
        assert_eq!(
            gauge.node.taken(Resource::Operations),
            0,
            "what is abandoned is not outstanding"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_has_gone_takes_no_memory() {
        let unread = Unread::unbounded();
        let queue =
            ResponseQueue::new(8, Gauge::default(), Arc::clone(&unread), Requester::default());
        let failure = || Err(Failure::from(jeton_wire::Violation::new("f", "d")));
        let slots = [1, 2].map(|tag| queue.open(pending(tag)));
        queue.complete(slots[0], failure());
        assert!(unread.holds() > 0);
        queue.abandon();
        assert_eq!(unread.holds(), 0);
        queue.complete(slots[1], failure());
        assert_eq!(unread.holds(), 0);
        assert!(!queue.has_room(Instant::now() + Duration::from_secs(1)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn what_nobody_answers_is_overdue_after_its_deadline() {
        let queue =
            ResponseQueue::new(1, Gauge::default(), Unread::unbounded(), Requester::default());
        let deadline = Instant::now() + Duration::from_secs(2);
        queue.open(Pending { deadline, ..pending(7) });
        let ready = queue.next().await.expect("the overdue one");
        assert_eq!(ready.overdue.len(), 1);
        assert!(Instant::now() >= deadline + OVERDUE);
    }
}
