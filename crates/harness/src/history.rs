//! The history that callers observed: every operation with its start time, end time and response.
//!
//! Times are ticks of one clock that all callers share. If one call returned before another was
//! invoked, the first call's end tick is smaller than the second call's start tick. Responses
//! contain log positions, which show the order in which the cluster applied the writes.

mod codes;
mod locks;
mod text;
mod views;
pub mod web;

use std::collections::{BTreeMap, HashMap};

use jeton_core::ids::{
    ClientId, DeviceId, FamilyId, Generation, Position, SecretDigest, SubjectId, TenantId,
};
use jeton_core::reply::RevocationCause;

pub use crate::tick::Tick;
pub use codes::{CodeHistory, Redeemer, Redemption, RedemptionOutcome};
pub use locks::{GuardedVersion, GuardedWrite, Hold};
pub use views::ViewDelay;

/// Identifies a family, the chain of refresh tokens of one login, across tenants.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FamilyKey {
    /// The family's tenant.
    pub tenant: TenantId,
    /// The family's id within the tenant.
    pub family: FamilyId,
}

/// The start and end of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// The time just before the first attempt.
    pub invoked: Tick,
    /// The time just after the response arrived or the caller gave up.
    pub returned: Tick,
}

impl Call {
    /// A call that began at `invoked`, and ends now.
    pub fn since(invoked: Tick) -> Self {
        Self { invoked, returned: Tick::now() }
    }
}

/// A caller that presents a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// The legitimate client. It presents the newest token that it has received, or retries a call.
    Owner,
    /// A thief who presents an already used token after its grace period.
    Thief,
}

/// A family's *roots*: its user, client and device. Revoking any of them ends the family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roots {
    /// The user of the family.
    pub subject: SubjectId,
    /// The client that the family was created for.
    pub client: ClientId,
    /// The device that the family was created on.
    pub device: Option<DeviceId>,
}

/// The creation of a family, as acknowledged by the cluster.
#[derive(Debug, Clone)]
pub struct Creation {
    /// The roots through which the family may be revoked.
    pub roots: Roots,
    /// The log position of the creation.
    pub position: Position,
    /// The start and end of the call.
    pub call: Call,
}

/// One presentation of a token to `Rotate`, including all retries with the same request id.
#[derive(Debug, Clone)]
pub struct Rotation {
    /// Generation of the token that was presented.
    pub presented: Generation,
    /// Whether the owner or a thief presented the token.
    pub caller: Caller,
    /// The start and end of the call.
    pub call: Call,
    /// The response.
    pub seen: ObservedRotation,
}

/// The response to a rotation.
#[derive(Debug, Clone, PartialEq)]
pub enum ObservedRotation {
    /// This call rotated the token, and its successor became the family's newest token.
    Rotated(Successor),
    /// The response contained an earlier call's successor.
    Replayed(Successor),
    /// The presented token's successor has been rotated too, so the caller got no token.
    Superseded {
        /// The generation of the family's newest token at the time of the response.
        head: Generation,
    },
    /// The cluster treated the token as stolen.
    Reused {
        /// Whether the cluster revoked the family because of the reuse.
        revoked: bool,
    },
    /// The family was revoked.
    Revoked {
        /// The cause of the revocation.
        cause: RevocationCause,
        /// The log position of the revocation.
        position: Position,
    },
    /// Any other refusal, as text. The workloads never get such a refusal from a correct cluster.
    Refused(String),
    /// It is unknown whether the rotation happened.
    Unknown,
}

impl ObservedRotation {
    /// The successor, if the caller got one.
    pub fn successor(&self) -> Option<&Successor> {
        match self {
            Self::Rotated(successor) | Self::Replayed(successor) => Some(successor),
            _ => None,
        }
    }
}

/// The successor that a rotation returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Successor {
    /// The successor's generation.
    pub generation: Generation,
    /// Digest of the token's secret. It distinguishes two successors of the same generation.
    pub digest: SecretDigest,
    /// The log position of the rotation that created this successor.
    pub position: Position,
}

/// The scope of a revocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// One family, by its id.
    Family(FamilyKey),
    /// One family, identified in the request by one of its tokens.
    Token(FamilyKey),
    /// All families and authorization codes that match every given criterion.
    Where {
        /// Only this tenant.
        tenant: TenantId,
        /// Only this subject.
        subject: Option<SubjectId>,
        /// Only this client.
        client: Option<ClientId>,
        /// Only this device.
        device: Option<DeviceId>,
    },
}

impl Target {
    /// Returns whether revoking this target revokes the family `key` with `roots`, assuming that
    /// the family was created before the revocation.
    pub fn covers(&self, key: &FamilyKey, roots: &Roots) -> bool {
        match self {
            Self::Family(target) | Self::Token(target) => target == key,
            Self::Where { .. } => self.covers_all_of(&key.tenant, roots),
        }
    }

    /// Returns whether this target matches every family and authorization code that has `roots` in
    /// `family_tenant`. That is never true of a target that identifies a single family.
    pub fn covers_all_of(&self, family_tenant: &TenantId, roots: &Roots) -> bool {
        match self {
            Self::Family(_) | Self::Token(_) => false,
            Self::Where { tenant, subject, client, device } => {
                tenant == family_tenant
                    && subject.as_ref().is_none_or(|s| *s == roots.subject)
                    && client.as_ref().is_none_or(|c| *c == roots.client)
                    && (device.is_none() || *device == roots.device)
            }
        }
    }

    /// Returns the cause that families report when they are revoked through this target.
    pub fn cause(&self) -> RevocationCause {
        match self {
            Self::Family(_) => RevocationCause::Family,
            Self::Token(_) => RevocationCause::Token,
            Self::Where { .. } => RevocationCause::Cutoff,
        }
    }
}

/// One revocation, including all retries with the same request id.
#[derive(Debug, Clone)]
pub struct Revocation {
    /// The families to revoke.
    pub target: Target,
    /// The start and end of the call.
    pub call: Call,
    /// The log position at which the revocation took effect, or `None` if its outcome is unknown.
    pub acknowledged: Option<Position>,
}

/// The recorded creation and rotations of one family, with their responses.
#[derive(Debug, Clone, Default)]
pub struct FamilyHistory {
    /// The family's creation, or `None` if the cluster never acknowledged it.
    pub creation: Option<Creation>,
    /// Rotations, in the order of their responses.
    pub rotations: Vec<Rotation>,
}

/// All calls that the workload's callers made, with their times and responses.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The history of each family.
    pub families: BTreeMap<FamilyKey, FamilyHistory>,
    /// Revocations, in the order of their responses.
    pub revocations: Vec<Revocation>,
    /// The history of each authorization code, in the order in which callers finished with them.
    pub codes: Vec<CodeHistory>,
    /// The periods in which callers held locks, ordered by their end.
    pub holds: Vec<Hold>,
    /// The writes to records that are protected by a lock, in the order of their responses.
    pub guarded: Vec<GuardedWrite>,
    /// The propagation delays of acknowledged revocations to local views.
    pub view_delays: Vec<ViewDelay>,
}

/// The state of a family, as one node reports it after the run.
#[derive(Debug, Clone, PartialEq)]
pub enum ObservedFamily {
    /// The node does not have the family.
    Missing,
    /// The node has the family.
    Present {
        /// Generation of the newest token.
        head: Generation,
        /// Why the family is no longer active; `None` if it is active.
        dead: Option<EndReason>,
        /// Whether this node accepts the newest token that the legitimate client has received.
        /// `None` for an inactive family, whose token is not checked.
        newest_valid: Option<bool>,
    },
}

/// Why a node reports a family as inactive.
#[derive(Debug, Clone, PartialEq)]
pub enum EndReason {
    /// It was revoked.
    Revoked {
        /// The cause of the revocation.
        cause: RevocationCause,
        /// The log position of the revocation.
        position: Position,
    },
    /// A reason other than revocation for which the family is inactive, as text.
    Other(String),
}

/// The families and digests that one node reports after the run.
#[derive(Debug, Clone, Default)]
pub struct NodeView {
    /// The node's name, for messages.
    pub node: String,
    /// The state that the node reports for each family in the history.
    pub families: HashMap<FamilyKey, ObservedFamily>,
    /// The digests of the node's state in hexadecimal, keyed by the position at which each was
    /// computed.
    pub digests: BTreeMap<Position, String>,
}
