//! Decides whether a family or a session is active. This check precedes all their other rules.
//!
//! A family or session ends with the first of its causes, and its retention starts then. Nothing
//! ever becomes active again.

use crate::ids::UnixMs;
use crate::limits;
use crate::reply::{Refusal, RevokedBy};

/// The state of a family or a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Active.
    Active,
    /// The login ended so long ago that replies no longer name the cause.
    Gone,
    /// The login or one of its roots is revoked.
    Revoked(RevokedBy),
    /// The login or one of its roots is suspended. A suspension can be lifted, and starts no
    /// retention.
    Suspended(RevokedBy),
    /// The login's absolute or idle lifetime has ended.
    Expired { absolute: UnixMs, idle: UnixMs },
}

impl Liveness {
    /// Returns the refusal for this state, or `None` if it is active.
    pub(crate) fn refusal(self) -> Option<Refusal> {
        match self {
            Self::Active => None,
            Self::Gone => Some(Refusal::NotFound),
            Self::Revoked(by) | Self::Suspended(by) => Some(Refusal::Revoked(by)),
            Self::Expired { absolute, idle } => Some(Refusal::Expired { absolute, idle }),
        }
    }

    /// Fails with this state's refusal unless the login is active.
    pub(crate) fn require_active(self) -> Result<(), Refusal> {
        self.refusal().map_or(Ok(()), Err)
    }
}

/// Evaluates absolute expiry, idle expiry and revocations. Retention is compared with `now`; expiry
/// with `at`, the time of the caller's first attempt.
pub(crate) fn liveness(
    absolute: UnixMs,
    idle: UnixMs,
    revoked: Option<&RevokedBy>,
    now: UnixMs,
    at: UnixMs,
) -> Liveness {
    let permanent = revoked.filter(|by| by.is_permanent());
    let ended_at = permanent.map_or(idle, |by| by.at.min(idle));
    if ended_at.passed(limits::RETENTION, now) {
        Liveness::Gone
    } else if let Some(by) = permanent {
        Liveness::Revoked(by.clone())
    } else if let Some(by) = revoked {
        Liveness::Suspended(by.clone())
    } else if at >= idle || at >= absolute {
        Liveness::Expired { absolute, idle }
    } else {
        Liveness::Active
    }
}
