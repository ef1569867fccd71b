//! An operation that waits for its answer: its caller's tag, and what the answer needs beyond the
//! node's reply.

use std::sync::Arc;

use jeton_core::command::{Command, Criteria, Operation, Part};
use jeton_core::ids::{SecretDigest, TenantId};
use jeton_core::reply::Reply;
use jeton_raft::ProposeError;
use jeton_wire::operation::Kind;
use jeton_wire::refusal;
use jeton_wire::transaction::part;
use serde_json::Value;
use tokio::time::Instant;

use crate::audit::{self, Actor, Audit, Deed, Outcome};
use crate::failures;
use crate::limits::CountedOperation;

/// See the module.
#[derive(Clone)]
pub(crate) struct Pending {
    /// Chosen by the caller.
    pub(crate) tag: u64,
    pub(crate) kind: Kind,
    /// The tenant as the caller named it, for metrics.
    pub(crate) tenant: Arc<str>,
    /// When the operation arrived.
    pub(crate) received: Instant,
    /// When the caller stops waiting.
    pub(crate) deadline: Instant,
    /// What the answer needs beyond the node's reply.
    pub(crate) needs: Needs,
    /// The token that this node has minted for the operation.
    pub(crate) minted: Option<Arc<crate::minting::MintedToken>>,
    /// The audit log's data, if the operation is logged there.
    pub(crate) noted: Option<Arc<AuditContext>>,
    /// What the operation takes of the limits until it is answered.
    #[allow(dead_code, reason = "it counts until it is dropped")]
    pub(crate) counted: Option<Arc<CountedOperation>>,
}

/// Data for the audit log: the caller and its request.
pub(crate) struct AuditContext {
    pub(crate) audit: Arc<Audit>,
    pub(crate) actor: Actor,
    pub(crate) tenant: String,
    pub(crate) request: Option<Value>,
}

impl AuditContext {
    /// Logs the outcome.
    pub(crate) fn replied(&self, kind: Kind, replied: &Result<Reply, ProposeError>) {
        let (failure, position) = match replied {
            Ok(reply) => {
                let refused = reply.outcome.as_ref().err();
                (refused.map(|it| refusal::failure(it.clone())), Some(reply.position.0))
            }
            Err(error) => (Some(failures::of_proposal(error, None)), None),
        };
        self.log(kind, failure.as_ref().map_or(Outcome::Success, audit::outcome_of), position);
    }

    /// Logs that the outcome is unknown.
    pub(crate) fn overdue(&self, kind: Kind) {
        self.log(kind, Outcome::Unknown, None);
    }

    fn log(&self, kind: Kind, outcome: Outcome<'_>, position: Option<u64>) {
        let action = kind.path().rsplit('/').next().unwrap_or_default();
        let (tenant, request) = (Some(self.tenant.as_str()), self.request.as_ref());
        let deed = Deed::new(&self.actor, action, outcome);
        self.audit.note(&Deed { tenant, request, position, ..deed });
    }
}

/// What an answer needs beyond the node's reply.
#[derive(Debug, Clone)]
pub(crate) enum Needs {
    Nothing,
    /// The mac of the issued token.
    Mac(IssuedSecret),
    /// The macs of all tokens that a transaction issues.
    Macs(Arc<Parts>),
    /// The number of revoked items. If there was no room for the revocation, it is tried again.
    Count(Arc<MatchingRevocation>),
}

impl Needs {
    /// What the answer to a mutation needs that arrived at `received`.
    pub(crate) fn of(command: &Command, tenant: &TenantId, received: Instant) -> Self {
        let mac = |digest| Self::Mac(IssuedSecret { tenant: tenant.clone(), digest });
        match &command.operation {
            Operation::CreateFamily(create) => mac(create.digest),
            Operation::Rotate(rotate) => mac(rotate.successor),
            Operation::Transact(transact) => {
                let parts = |parts: &[Part]| parts.iter().map(PendingPart::of).collect();
                let (then, otherwise) = (parts(&transact.then), parts(&transact.otherwise));
                Self::Macs(Arc::new(Parts { tenant: tenant.clone(), then, otherwise }))
            }
            Operation::RevokeWhere(revoke) => {
                let (tenant, matching) = (tenant.clone(), revoke.matching.clone());
                let command = command.clone();
                Self::Count(Arc::new(MatchingRevocation { tenant, matching, command, received }))
            }
            _ => Self::Nothing,
        }
    }
}

/// The digest of a secret that a caller minted. The reply contains the rest of the token.
#[derive(Debug, Clone)]
pub(crate) struct IssuedSecret {
    pub(crate) tenant: TenantId,
    pub(crate) digest: SecretDigest,
}

/// What the answer to a transaction needs.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) tenant: TenantId,
    then: Vec<PendingPart>,
    otherwise: Vec<PendingPart>,
}

impl Parts {
    /// The operations that were to run. `held` is whether all comparisons held.
    pub(crate) fn branch(&self, held: bool) -> &[PendingPart] {
        if held { &self.then } else { &self.otherwise }
    }
}

/// What the answer to one operation of a transaction needs.
#[derive(Debug)]
pub(crate) struct PendingPart {
    pub(crate) kind: Kind,
    /// The digest of the secret that its caller minted.
    pub(crate) minted: Option<SecretDigest>,
}

impl PendingPart {
    fn of(part: &Part) -> Self {
        let minted = match part {
            Part::CreateFamily(create) => Some(create.digest),
            Part::Rotate(rotate) => Some(rotate.successor),
            _ => None,
        };
        Self { kind: part::kind(part), minted }
    }
}

/// A revocation by criteria.
#[derive(Debug)]
pub(crate) struct MatchingRevocation {
    pub(crate) tenant: TenantId,
    pub(crate) matching: Criteria,
    /// The command as it arrived.
    pub(crate) command: Command,
    /// When it arrived. The request's age counts on while it waits for room.
    pub(crate) received: Instant,
}
