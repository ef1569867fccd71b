//! Records how long acknowledged revocations took to reach a resource server's local view.
//!
//! A *view* is the client library's in-memory copy of a tenant's revocations.

use std::time::Duration;

use jeton_core::ids::{Position, SubjectId, TenantId};

use super::Tick;

/// How long one acknowledged revocation took to reach a resource server's view, and whether the
/// view wrongly allowed or denied access during that time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewDelay {
    /// The tenant of the view.
    pub tenant: TenantId,
    /// The revoked user.
    pub subject: SubjectId,
    /// The log position of the revocation.
    pub position: Position,
    /// When the revocation was acknowledged.
    pub acknowledged: Tick,
    /// Time from the acknowledgement until the view denied access; `None` if it never did.
    pub denied_after: Option<Duration>,
    /// The number of times that the view allowed access for the revoked user, although the view
    /// reported being up to date as of a time after the revocation was acknowledged.
    pub wrongly_allowed: u64,
    /// Whether the view denied access to a user who was not revoked.
    pub wrongly_denied: bool,
}
