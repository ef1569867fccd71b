//! Takes operations from connections to the node. Unary calls and pipelines both pass through here:
//! a unary call is a pipeline of one operation.
//!
//! ```text
//!  message ─▶ take: decode, check, verify macs ─▶ node.submit ──▶ queue ─▶ responses ─▶ message
//!                 │                                                 ▲
//!                 ├─ reads of one message share one barrier ────────┤
//!                 └─ unknown tenant or key: barrier, second look ───┘
//! ```
//!
//! Operations usually have no tasks of their own. The reads of a message get one together if they
//! have to wait. So does the rare operation that this node can't check before it has caught up.
//!
//! Only forged tokens are refused here: the state machine decides everything else.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

use jeton_core::command::{Command, Operation};
use jeton_core::ids::TenantId;
use jeton_core::reply::{Done, Refusal, Reply};
use jeton_raft::{Node, ReplySink};
use jeton_wire::decode::{self, Asked, Write};
use jeton_wire::operation::{self, Kind};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{Failure, check, reply};
use prost::Message as _;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::codegen::http::Extensions;

use crate::access::{self, Access, CATCH_UP, Caller};
use crate::audit;
use crate::budget::{Holding, Resource};
use crate::caep;
use crate::calling::Calling;
use crate::connection_limit;
use crate::failures::{self, unreadable};
use crate::feed::{Feed, Feeds};
use crate::history::History;
use crate::key_cache::{KeyCache, Verdict};
use crate::limits::{self, Asker, CountedOperation, LimitRefusal, Limits};
use crate::lock_waiters::{AcquireName, AcquireReplies, LockWaiters};
use crate::metrics::Metrics;
use crate::minting;
use crate::node_events::NodeEvents;
use crate::pending::{AuditContext, Needs, Pending};
use crate::reads::{Asking, Reader, relayed};
use crate::refusals::Refusals;
use crate::response_queue::{Gauge, Party, Ready, Replied, ResponseQueue, Slot, result_of};
use crate::responses::{self, ResponseWriter, WriteResult};
use crate::revocations;
use crate::spans::SpanExporter;
use crate::state::{catch_up, look};
use crate::threads::Threads;
use crate::traces::{self, Trace};

/// Operations that are written to the audit log: they revoke much at once, or undo a suspension.
const AUDITED: [Kind; 4] =
    [Kind::RevokeWhere, Kind::Suspend, Kind::Resume, Kind::RequireReauthentication];

/// What all connections share.
pub(crate) struct Dispatcher {
    pub(crate) node: Node,
    pub(crate) metrics: Arc<Metrics>,
    /// The feeds that are watched on this node.
    pub(crate) feeds: Arc<Feeds>,
    /// The history of logins, if this node keeps one.
    pub(crate) history: Option<Arc<History>>,
    /// Exports traces of calls, if this node does.
    pub(crate) spans: Option<Arc<SpanExporter>>,
    pub(crate) access: Arc<Access>,
    /// Calls the receivers of events that want to be called.
    pub(crate) calling: Calling,
    /// Events that receivers did not accept.
    pub(crate) refusals: Refusals,
    /// For signatures and status lists.
    pub(crate) threads: Threads,
    limits: Arc<Limits>,
    keys: Arc<KeyCache>,
    lock_waiters: Arc<LockWaiters>,
    pub(crate) reader: Arc<Reader>,
    responses: ResponseWriter,
    outstanding: Gauge,
    draining: AtomicBool,
    /// Turns true when streams must end.
    pub(crate) closing: watch::Receiver<bool>,
}

impl Dispatcher {
    /// `events` contains what the node notifies of its events.
    pub(crate) fn new(
        node: Node,
        metrics: Arc<Metrics>,
        events: &NodeEvents,
        access: Arc<Access>,
        limits: Arc<Limits>,
        (calling, spans): (Calling, Option<Arc<SpanExporter>>),
        closing: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let keys = Arc::new(KeyCache::new(node.clone()));
        let (lock_waiters, feeds) = (events.lock_waiters.clone(), events.feeds.clone());
        let reader = Reader {
            keys: keys.clone(),
            lock_waiters: lock_waiters.clone(),
            pacer: Arc::default(),
            over_limit: Arc::clone(&metrics.over_limit),
        };
        let node_account = metrics.limit.get().map(|limit| Arc::clone(&limit.node));
        let (of_node, latencies) = (node_account.unwrap_or_default(), metrics.latencies.clone());
        let outstanding = Gauge { node: of_node, latencies };
        let responses = ResponseWriter { keys: Arc::clone(&keys) };
        Arc::new(Self {
            node,
            metrics,
            feeds,
            history: events.history.clone(),
            spans,
            access,
            calling,
            refusals: Refusals::default(),
            threads: Threads::default(),
            limits,
            keys,
            lock_waiters,
            reader: Arc::new(reader),
            responses,
            outstanding,
            draining: AtomicBool::new(false),
            closing,
        })
    }

    /// Returns a queue for the sender of a request that has arrived. Its operations count as
    /// outstanding on this node.
    pub(crate) fn queue(&self, held_max: usize, request: &Extensions) -> Arc<ResponseQueue> {
        let (caller, unread) = (access::caller(request), connection_limit::unread(request));
        // A unary call's message may have arrived long after the call began.
        caller.forget();
        let asker = self.asker(&caller);
        let who = Party { caller, asker };
        ResponseQueue::new(held_max, self.outstanding.clone(), unread, who)
    }

    /// The caller as limits and turns identify it.
    pub(crate) fn asker(&self, caller: &Caller) -> Asker {
        let name = self.access.goes_by(caller);
        name.map(|name| self.limits.asker(&name)).unwrap_or_default()
    }

    /// Counts a request that is not an operation towards the limits of its caller and its tenant.
    pub(crate) fn count_other(&self, caller: &Caller, tenant: &TenantId) -> Result<(), Failure> {
        let entered = self.enter(caller, tenant.as_str(), false);
        entered.map(drop).map_err(|held| held.failure)
    }

    /// The same, until the result is dropped.
    pub(crate) fn enter(
        &self,
        caller: &Caller,
        tenant: &str,
        revokes: bool,
    ) -> Result<Option<Arc<CountedOperation>>, Box<LimitRefusal>> {
        self.limits.enter(&self.asker(caller), &caller.line.users, tenant, revokes)
    }

    /// Counts operations as outstanding until the result is dropped. A stop waits for them.
    pub(crate) fn begin(&self, operations: usize) -> Holding {
        self.outstanding.node.take(Resource::Operations, operations)
    }

    /// Number of operations of all connections that wait for an answer.
    pub(crate) fn outstanding(&self) -> usize {
        self.outstanding.node.taken(Resource::Operations)
    }

    /// Stops accepting operations. Outstanding ones continue, except waits for locks.
    pub(crate) fn drain(&self) {
        self.draining.store(true, Ordering::Release);
        self.lock_waiters.close();
    }

    /// Whether new operations are refused.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// The feed of a tenant, for its watchers.
    pub(crate) fn feed(&self, tenant: &TenantId) -> Result<Arc<Feed>, Failure> {
        let feed = self.feeds.of(&self.node, tenant, &self.metrics.watching);
        feed.map_err(|error| unreadable(&error))
    }

    /// The leader's client address. `None` if this node leads itself or doesn't know the leader.
    pub(crate) fn leader(&self) -> Option<String> {
        failures::leader(&self.node)
    }

    /// Accepts the operations of one message, received at `received`.
    pub(crate) fn take(
        self: &Arc<Self>,
        operations: Vec<v1::Operation>,
        received: Instant,
        caller: &Arc<ResponseQueue>,
    ) {
        if !self.access.is_on() {
            return self.take_all(operations, received, caller);
        }
        // If this node would refuse an operation, it first catches up and checks the permission
        // again. Nothing else in the operation is checked before: callers without permission must
        // not learn whether their request is valid.
        let known = self.access.knows(caller.who());
        let (allowed, doubtful): (Vec<_>, Vec<_>) =
            operations.into_iter().partition(|it| known && self.refused(it, caller).is_none());
        self.take_all(allowed, received, caller);
        if doubtful.is_empty() {
            return;
        }
        // The open slot keeps the caller's queue from ending while this waits.
        let until = received + CATCH_UP;
        let (kind, own) = (Kind::Validate, Arc::clone(caller));
        let call = Call { tag: 0, kind, received, deadline: until, caller: own };
        let slot = caller.open(call.pending(Arc::default()));
        let bytes = |it: &v1::Operation| it.encoded_len() + size_of::<v1::Operation>();
        let held = caller.unread.hold(doubtful.iter().map(bytes).sum());
        let (dispatcher, caller) = (Arc::clone(self), Arc::clone(caller));
        tokio::spawn(async move {
            let identified = dispatcher.access.identify(caller.who(), until).await;
            for operation in doubtful {
                let refused = dispatcher.refused(&operation, &caller);
                match refused.map(|refused| identified.clone().err().unwrap_or(refused)) {
                    Some(failure) => {
                        let failure = dispatcher.log_refusal(&operation, &caller, failure);
                        caller.answer(operation.tag, Err(failure));
                    }
                    None => dispatcher.take_all(vec![operation], received, &caller),
                }
            }
            caller.withdraw(slot);
            drop(held);
        });
    }

    /// Why the caller may not run this operation; `None` if it may.
    fn refused(&self, operation: &v1::Operation, caller: &ResponseQueue) -> Option<Failure> {
        // An operation without a request fails later, for all callers.
        let request = operation.request.as_ref()?;
        let tenant = match check::tenant(operation::tenant(request)) {
            Ok(tenant) => tenant,
            Err(violation) => return Some(violation.into()),
        };
        let path = match request {
            Request::RevokeWhere(it) if it.subject.is_empty() => access::REVOKE_WITHOUT_SUBJECT,
            _ => Kind::of(request).path(),
        };
        self.access.admit(path, caller.who(), Some(&tenant)).err()
    }

    /// Writes the refusal of a caller to the audit log.
    fn log_refusal(
        &self,
        operation: &v1::Operation,
        caller: &ResponseQueue,
        failure: Failure,
    ) -> Failure {
        let Some(request) = &operation.request else { return failure };
        let tenant = check::tenant(operation::tenant(request)).ok();
        let (path, who) = (Kind::of(request).path(), caller.who());
        let trace = Trace::parse(&operation.traceparent).or(who.trace);
        self.access.refused_in(trace, path, who, tenant.as_ref(), failure)
    }

    /// The audit log's data on an operation; `None` if it isn't logged there.
    fn noted(
        &self,
        request: &v1::operation::Request,
        traceparent: &str,
        caller: &ResponseQueue,
    ) -> Result<Option<Arc<AuditContext>>, Failure> {
        let audit = &self.access.audit;
        if !audit.is_on() || !AUDITED.contains(&Kind::of(request)) {
            return Ok(None);
        }
        if let Some(failure) = audit.blocked() {
            return Err(failure);
        }
        let operation = v1::Operation { request: Some(request.clone()), ..Default::default() };
        let shown = audit::shown("jeton.v1.Operation", &operation.encode_to_vec());
        // The message has no other field.
        let request_shown = shown.and_then(|shown| match shown {
            Value::Object(fields) => fields.into_iter().next().map(|(_, request)| request),
            _ => None,
        });
        let mut actor = self.access.actor(caller.who());
        actor.trace = Trace::parse(traceparent).or(actor.trace);
        Ok(Some(Arc::new(AuditContext {
            audit: Arc::clone(audit),
            actor,
            tenant: operation::tenant(request).to_owned(),
            request: request_shown,
        })))
    }

    fn take_all(
        self: &Arc<Self>,
        operations: Vec<v1::Operation>,
        received: Instant,
        caller: &Arc<ResponseQueue>,
    ) {
        let (mut asking, mut tenant) = (Vec::new(), Arc::<str>::default());
        for operation in operations {
            let tag = operation.tag;
            let counted = match self.count(&operation, caller) {
                Ok(counted) => counted,
                Err(held) => {
                    caller.hold_off(tag, *held);
                    continue;
                }
            };
            // The operations of a message usually have the same tenant.
            let named = operation.request.as_ref().map_or("", operation::tenant);
            if *tenant != *named {
                tenant = named.into();
            }
            let taken = self.take_one(operation, &tenant, counted, received, caller, &mut asking);
            if let Err(failure) = taken {
                self.metrics.over_limit.count_failure(&tenant, &failure);
                caller.answer(tag, Err(failure));
            }
        }
        if !asking.is_empty() {
            let (reader, caller) = (Arc::clone(&self.reader), Arc::clone(caller));
            run(async move { reader.answer(asking, &caller).await });
        }
    }

    /// Counts an operation towards the limits of its caller and its tenant, if they have any.
    fn count(
        &self,
        operation: &v1::Operation,
        caller: &ResponseQueue,
    ) -> Result<Option<Arc<CountedOperation>>, Box<LimitRefusal>> {
        // An operation without a request fails later.
        let Some(request) = &operation.request else { return Ok(None) };
        let (who, tenant) = (caller.who(), operation::tenant(request));
        let revokes = who.revokes || limits::is_revocation(Kind::of(request));
        self.limits.enter(&caller.who.asker, &who.line.users, tenant, revokes)
    }

    fn take_one(
        self: &Arc<Self>,
        operation: v1::Operation,
        tenant: &Arc<str>,
        counted: Option<Arc<CountedOperation>>,
        received: Instant,
        caller: &Arc<ResponseQueue>,
        asking: &mut Vec<Asking>,
    ) -> Result<(), Failure> {
        if self.is_draining() {
            return Err(failures::shutting_down().leader(self.leader()));
        }
        let v1::Operation { tag, deadline_ms, traceparent, request } = operation;
        let deadline = received + decode::deadline(deadline_ms)?;
        let mut request = check::required("request", request)?;
        let minted = minting::mint(&self.keys, &mut request)?;
        let kind = Kind::of(&request);
        let noted = self.noted(&request, &traceparent, caller)?;
        let call = Call { tag, kind, received, deadline, caller: Arc::clone(caller) };
        let pending = Pending { minted, noted, counted, ..call.pending(Arc::clone(tenant)) };
        let relayed = self.node.lags().then(|| relayed::handed_on(request.clone(), deadline));
        match operation::decode(Some(request))? {
            Asked::Read(read) => {
                let slot = caller.open(pending);
                let fresh = read.consistency == decode::Consistency::Linearizable;
                let relayed = relayed.filter(|_| fresh);
                asking.push(Asking { read, relayed, kind, slot, deadline });
            }
            Asked::Write(write) => {
                if let Operation::SendSignal(signal) = &write.command.operation {
                    caep::check(signal)?;
                }
                self.write(write, pending, call)?;
            }
        }
        Ok(())
    }

    /// Verifies the tokens, if there are any, and submits the command to the node.
    fn write(self: &Arc<Self>, write: Write, pending: Pending, call: Call) -> Result<(), Failure> {
        let Some(tenant) = &write.command.tenant else {
            return Err(reply::bug("a mutation names no tenant"));
        };
        let verdict = self.judge(&write, tenant)?;
        if verdict == Verdict::Forged {
            call.caller.answer(call.tag, self.refuse(call.kind, Refusal::NotFound));
            return Ok(());
        }
        let needs = Needs::of(&write.command, tenant, call.received);
        let slot = call.caller.open(Pending { needs, ..pending });
        if verdict == Verdict::Genuine {
            self.submit(write.command, slot, call);
            return Ok(());
        }
        let (dispatcher, tenant) = (Arc::clone(self), tenant.clone());
        tokio::spawn(async move { dispatcher.second_look(write, tenant, slot, call).await });
        Ok(())
    }

    /// Whether the macs of the presented tokens are genuine. A transaction with one forged token is
    /// refused as a whole.
    fn judge(&self, write: &Write, tenant: &TenantId) -> Result<Verdict, Failure> {
        let mut worst = Verdict::Genuine;
        for (token, mac) in write.presented() {
            match self.keys.verify(tenant, token, mac)? {
                Verdict::Forged => return Ok(Verdict::Forged),
                Verdict::Unknown => worst = Verdict::Unknown,
                Verdict::Genuine => {}
            }
        }
        Ok(worst)
    }

    fn submit(&self, command: Command, slot: Slot, call: Call) {
        let Call { received, deadline, caller, .. } = call;
        let replies: Arc<dyn ReplySink> = match AcquireName::of(&command) {
            None => caller,
            Some(name) => {
                let waiters = Arc::clone(&self.lock_waiters);
                Arc::new(AcquireReplies { name, deadline, caller, waiters })
            }
        };
        self.node.submit(command, received, deadline, slot.0, replies);
    }

    /// Verifies a token again after this node has caught up, since its tenant or key was unknown.
    /// However long that takes, the token counts as presented when its message arrived.
    async fn second_look(&self, write: Write, tenant: TenantId, slot: Slot, call: Call) {
        let caught_up = catch_up(&self.node, call.deadline).await;
        match caught_up.and_then(|_| self.refusal_of(&write, &tenant)) {
            Ok(None) => self.submit(write.command, slot, call),
            Ok(Some(refusal)) => call.caller.complete(slot, self.refuse(call.kind, refusal)),
            Err(failure) => call.caller.complete(slot, Err(failure)),
        }
    }

    /// The refusal of a mutation whose tokens this node could verify only after a barrier.
    fn refusal_of(&self, write: &Write, tenant: &TenantId) -> Result<Option<Refusal>, Failure> {
        Ok(match self.judge(write, tenant)? {
            Verdict::Genuine => None,
            Verdict::Forged => Some(Refusal::NotFound),
            Verdict::Unknown => Some(self.keys.why_unknown(tenant)?),
        })
    }

    /// A refusal that never entered the log. Its position is the last one that this node has
    /// applied. Revoking a token that doesn't exist succeeds (RFC 7009 §2.2).
    fn refuse(&self, kind: Kind, refusal: Refusal) -> Result<Response, Failure> {
        let (position, at) = look(&self.node, |_, meta| Ok((meta.position, meta.clock)))?;
        let outcome = match (kind, refusal) {
            (Kind::RevokeToken, Refusal::NotFound) => Ok(Done::NothingToRevoke),
            (_, refusal) => Err(refusal),
        };
        operation::reply(kind, Reply { position, at, outcome }, None)
    }

    /// Converts what is ready into results.
    pub(crate) fn results(
        &self,
        ready: Ready,
        caller: &Arc<ResponseQueue>,
    ) -> Vec<v1::OperationResult> {
        let applied =
            |(pending, reply): &Replied| Some((pending.tag, reply.as_ref().ok()?.position));
        caller.traced.applied(ready.replies.iter().filter_map(applied));
        let mut results = ready.done;
        results.reserve(ready.replies.len() + ready.overdue.len());
        // If the leader is lost, all outstanding operations fail at once. The new leader is then
        // looked up only once.
        let mut leader = None;
        for (pending, replied) in ready.replies {
            let tag = pending.tag;
            let response = match replied {
                Ok(reply) => self.respond(pending, reply, caller),
                Err(error) => {
                    let leader = leader.get_or_insert_with(|| self.leader());
                    let failure = failures::of_proposal(&error, leader.clone());
                    self.metrics.over_limit.count_failure(&pending.tenant, &failure);
                    Some(Err(failure))
                }
            };
            results.extend(response.map(|response| result_of(tag, response)));
        }
        for pending in ready.overdue {
            results.push(result_of(pending.tag, Err(failures::overdue())));
        }
        self.metrics.operations.count(&results);
        for call in caller.traced.end(&results) {
            let took = call.ended.duration_since(call.received);
            traces::note(call.trace, call.kind, took, call.failure.as_ref());
            if let Some(spans) = &self.spans {
                spans.add(call);
            }
        }
        results
    }

    /// The response to a reply of the node. `None` if something has to be done first: then the
    /// response passes through the queue again.
    fn respond(
        &self,
        pending: Pending,
        reply: Reply,
        caller: &Arc<ResponseQueue>,
    ) -> Option<Result<Response, Failure>> {
        responses::audit(&pending, &reply);
        self.metrics.over_limit.count_outcome(&pending.tenant, &reply.outcome);
        let again = !self.is_draining();
        let reply =
            revocations::settle(&self.node, &self.reader.pacer, &pending, reply, caller, again)?;
        match self.responses.write(&pending, reply) {
            Ok(WriteResult::Response(response)) => Some(Ok(response)),
            Ok(WriteResult::KeyUnknown(reply)) => {
                let responses = self.responses.clone();
                caller.complete_later(pending.clone(), async move {
                    responses.write_later(&pending, reply).await
                });
                None
            }
            Err(failure) => Some(Err(failure)),
        }
    }
}

/// Polls the work once here, and spawns a task only if it has to wait. Starting a task may wake
/// another thread.
fn run(work: impl Future<Output = ()> + Send + 'static) {
    let mut work = Box::pin(work);
    if work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        tokio::spawn(work);
    }
}

/// An operation that has arrived.
struct Call {
    /// Chosen by the caller.
    tag: u64,
    kind: Kind,
    received: Instant,
    deadline: Instant,
    caller: Arc<ResponseQueue>,
}

impl Call {
    fn pending(&self, tenant: Arc<str>) -> Pending {
        let Self { tag, kind, received, deadline, .. } = *self;
        let (needs, minted, noted, counted) = (Needs::Nothing, None, None, None);
        Pending { tag, kind, tenant, received, deadline, needs, minted, noted, counted }
    }
}
