//! The result of an admission, and the only way to propose a command.

use std::sync::Arc;

use jeton_core::command::{Command, Operation};
use jeton_core::reply::{Done, Refusal, Reply};
use jeton_raft::{Node, ProposeError, ReplySink, ReplyWaiter};
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::{Failure, refusal, reply};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::action::ends_login;
use crate::audit::{self, Actor, Audit, AuditEvent, Outcome};
use crate::calls::failures::{self, nothing};
use crate::limits::CountedOperation;
use crate::traces::context::Trace;

/// Actions that are as frequent as logouts. Under load their audit lines are aggregated, so that a
/// caller can't crowd out other lines.
const FREQUENT: [&str; 6] =
    ["RevokeFamily", "RevokeToken", "RevokeAccessToken", "EndSession", "DeleteRecord", "Transact"];

/// An action that was admitted. It counts as in flight until the last clone is dropped. If it
/// belongs in the audit log, each command that it proposes gets a line.
#[derive(Clone)]
pub struct Permit {
    /// The caller's id for fair scheduling.
    caller: u64,
    _counted: Option<Arc<CountedOperation>>,
    entry: Option<Arc<AuditEntry>>,
}

impl Permit {
    pub(super) fn new(
        caller: u64,
        counted: Option<Arc<CountedOperation>>,
        entry: Option<AuditEntry>,
    ) -> Self {
        Self { caller, _counted: counted, entry: entry.map(Arc::new) }
    }

    /// Creates a permit for the node's own commands, such as recording that a push was delivered.
    pub fn of_node() -> Self {
        Self::new(0, None, None)
    }

    /// Whether the action gets a line in the audit log.
    pub fn is_audited(&self) -> bool {
        self.entry.is_some()
    }

    /// Sets the request that the audit line contains.
    pub fn describe(&self, request: Value) {
        if let Some(entry) = &self.entry {
            entry.details.lock().request = Some(request);
        }
    }

    /// Sets the audit line's request and trace from an operation.
    pub(crate) fn describe_operation(&self, request: &Request, traceparent: &str) {
        let Some(entry) = &self.entry else { return };
        let mut request = request.clone();
        if let Request::Transact(it) = &mut request {
            it.compare.clear();
            it.then.retain(ends_login);
            it.otherwise.retain(ends_login);
        }
        let mut details = entry.details.lock();
        details.request = audit::operation(request);
        details.trace = Trace::parse(traceparent);
    }

    /// Submits a command. Its sink must pass the reply to [`Permit::record_reply`], or the audit
    /// log records an unknown outcome.
    pub(crate) fn submit(&self, node: &Node, submission: Submission) {
        if let Some(entry) = &self.entry {
            entry.details.lock().result = Some(ProposalResult::Unknown);
        }
        let Submission { command, received, deadline, tag, sink } = submission;
        node.submit(command, received, deadline, tag, sink);
    }

    /// Submits an internal command, and discards its reply.
    pub fn submit_and_forget(&self, node: &Node, command: Command, deadline: Instant) {
        let (sink, _) = ReplyWaiter::new(self.caller);
        node.submit_own(command, deadline, sink);
    }

    /// Writes the outcome of a submitted command to the audit log.
    pub(crate) fn note_reply(&self, replied: &Result<Reply, ProposeError>) {
        let Some(entry) = &self.entry else { return };
        let mut details = entry.details.lock();
        details.position = replied.as_ref().ok().map(|reply| reply.position.0);
        details.result = match replied.as_ref().map(|reply| &reply.outcome) {
            // Nothing was revoked. Anyone who knows a public client's id could cause such lines.
            Ok(Ok(Done::NothingToRevoke)) => None,
            Ok(Ok(Done::KeysRan(ran))) if ran.answers.is_none() => None,
            Ok(Ok(_)) => Some(ProposalResult::Done),
            Ok(Err(refused)) => Some(ProposalResult::Failed(refusal::failure(refused.clone()))),
            Err(error) => Some(ProposalResult::Failed(failures::of_proposal(error, None))),
        };
        // Callers retry after these errors, so only the last attempt is logged.
        if !matches!(
            replied,
            Err(ProposeError::NotProposed { .. } | ProposeError::BeyondLevel { .. })
        ) {
            entry.write(&mut details);
        }
    }

    /// Proposes a command whose request arrived at `received_at`, and waits for its reply.
    pub async fn propose_since(
        &self,
        node: &Node,
        command: Command,
        received: Instant,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        let (sink, reply) = ReplyWaiter::new(self.caller);
        self.submit(node, Submission { command, received, deadline, tag: 0, sink });
        let replied = reply.await.unwrap_or(Err(ProposeError::Unknown { why: "the node stopped" }));
        self.note_reply(&replied);
        replied
    }

    /// Proposes a command, and waits for its reply.
    pub async fn propose(
        &self,
        node: &Node,
        command: Command,
        until: Instant,
    ) -> Result<Reply, Failure> {
        let replied = self.propose_since(node, command, Instant::now(), until).await;
        replied.map_err(|error| failures::of_proposal(&error, failures::leader(node)))
    }

    /// Checks and proposes a command. A refusal becomes a failure.
    pub async fn execute(
        &self,
        node: &Node,
        command: Command,
        until: Instant,
    ) -> Result<Done, Failure> {
        command.operation.check()?;
        self.propose(node, command, until).await?.outcome.map_err(|refused| match refused {
            // The default message is about tokens.
            Refusal::NotFound => nothing("this name does not exist: nothing was changed"),
            refused => refusal::failure(refused),
        })
    }

    /// Checks and proposes an operation that has no tenant or request id. A refusal becomes a
    /// failure.
    pub async fn execute_operation(
        &self,
        node: &Node,
        operation: Operation,
        until: Instant,
    ) -> Result<Done, Failure> {
        self.execute(node, Command { tenant: None, request: None, operation }, until).await
    }

    /// Updates an identity, OAuth client, issuer or stream, and returns its new version.
    pub async fn change(
        &self,
        node: &Node,
        operation: Operation,
        until: Instant,
    ) -> Result<u64, Failure> {
        match self.execute_operation(node, operation, until).await? {
            Done::IdentitySet { version }
            | Done::OauthClientSet { version }
            | Done::IssuerSet { version }
            | Done::StreamSet { version } => Ok(version),
            _ => Err(reply::bug("a change was answered as something else")),
        }
    }
}

/// A command with its deadline and the sink for its reply.
pub struct Submission {
    pub(crate) command: Command,
    /// When the request arrived.
    pub(crate) received: Instant,
    pub(crate) deadline: Instant,
    /// Passed to the sink with the reply, to identify the command.
    pub(crate) tag: u64,
    pub(crate) sink: Arc<dyn ReplySink>,
}

/// A pending audit line. It is written when the reply arrives, or else on drop.
pub(super) struct AuditEntry {
    audit: Arc<Audit>,
    actor: Actor,
    action: &'static str,
    tenant: Option<String>,
    details: Mutex<AuditDetails>,
}

#[derive(Default)]
struct AuditDetails {
    request: Option<Value>,
    trace: Option<Trace>,
    position: Option<u64>,
    /// `None`: nothing was proposed, there was nothing to do, or the line is written already.
    result: Option<ProposalResult>,
}

enum ProposalResult {
    Done,
    Failed(Failure),
    Unknown,
}

impl AuditEntry {
    pub(super) fn new(
        audit: Arc<Audit>,
        actor: Actor,
        action: &'static str,
        tenant: Option<&str>,
    ) -> Self {
        Self { audit, actor, action, tenant: tenant.map(str::to_owned), details: Mutex::default() }
    }

    fn write(&self, details: &mut AuditDetails) {
        let AuditDetails { request, trace, position, result } = details;
        let result = result.take();
        let outcome = match &result {
            None => return,
            Some(ProposalResult::Done) => Outcome::Success,
            Some(ProposalResult::Failed(failure)) => audit::outcome_of(failure),
            Some(ProposalResult::Unknown) => Outcome::Unknown,
        };
        let actor = Actor { trace: trace.or(self.actor.trace), ..self.actor.clone() };
        let tenant = self.tenant.as_deref();
        let request = request.as_ref();
        let position = *position;
        let event = AuditEvent {
            tenant,
            request,
            position,
            ..AuditEvent::new(&actor, self.action, outcome)
        };
        if FREQUENT.contains(&self.action) {
            self.audit.note_logout(&event)
        } else {
            self.audit.note(&event)
        }
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.write(&mut self.details.lock());
    }
}
