//! Records how long acknowledged revocations took to reach a resource server's local view.

use std::time::Duration;

use jeton_core::ids::{Position, SubjectId, TenantId};

use super::Tick;

/// The delay with which one acknowledged revocation reached a local view, and any incorrect
/// decisions that the view made meanwhile.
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
    /// The number of times that the view allowed the revoked user, while it claimed to be up to
    /// date as of a time after the acknowledgement.
    pub wrongly_allowed: u64,
    /// Whether the view denied access to a user who was not revoked.
    pub wrongly_denied: bool,
}
