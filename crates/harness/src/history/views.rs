//! What a resource server saw in its local view after a revocation was acknowledged.

use std::time::Duration;

use jeton_core::ids::{Position, SubjectId, TenantId};

use super::Tick;

/// How one acknowledged revocation reached a local view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewDelay {
    /// The tenant of the view.
    pub tenant: TenantId,
    /// The revoked user.
    pub subject: SubjectId,
    /// Position of the revocation.
    pub position: Position,
    /// When the revocation was acknowledged.
    pub acknowledged: Tick,
    /// Time from the acknowledgement until the view denied access; `None` if it never did.
    pub denied_after: Option<Duration>,
    /// How often the view allowed access although it claimed to be newer than the acknowledgement.
    pub wrongly_allowed: u64,
    /// Whether the view denied access to a user who was not revoked.
    pub wrongly_denied: bool,
}
