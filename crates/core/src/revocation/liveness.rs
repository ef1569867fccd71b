//! Decides whether a family or a session is active. This check precedes all their other rules.
//!
//! A family or session ends at its first revocation or at its expiry, whichever is earlier. Its
//! *retention* starts then: the period in which replies still explain why it ended.
//! A login that has ended never becomes active again.

use crate::ids::UnixMs;
use crate::limits;
use crate::reply::{Refusal, RevokedBy};

/// The state of a family or a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The login is neither revoked, suspended nor expired.
    Active,
    /// The login ended more than [`limits::RETENTION`] ago, so it is treated as unknown.
    Gone,
    /// The login is revoked, directly or through a *root* such as its subject or client.
    Revoked(RevokedBy),
    /// The login or one of its roots is suspended. Unlike a revocation, a suspension can be lifted,
    /// so it does not lead to the login's removal after the retention period.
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
        match self.refusal() {
            Some(refusal) => Err(refusal),
            None => Ok(()),
        }
    }
}

/// Computes a login's state from its absolute expiry, its idle expiry, and the revocation or
/// suspension that applies to it. The expiry times are compared with `sent_at`, the time of the
/// request's first attempt. The end of the retention period is compared with `now`.
pub(crate) fn liveness(
    expires_at: UnixMs,
    idle_expires_at: UnixMs,
    revoked_by: Option<&RevokedBy>,
    now: UnixMs,
    sent_at: UnixMs,
) -> Liveness {
    let permanent_revocation = revoked_by.filter(|by| by.is_permanent());
    // The idle expiry is capped at the absolute expiry, so it is the earlier of the two.
    let ended_at = match permanent_revocation {
        Some(revocation) => revocation.at.min(idle_expires_at),
        None => idle_expires_at,
    };

    if ended_at.passed(limits::RETENTION, now) {
        Liveness::Gone
    } else if let Some(by) = permanent_revocation {
        Liveness::Revoked(by.clone())
    } else if let Some(by) = revoked_by {
        Liveness::Suspended(by.clone())
    } else if sent_at >= idle_expires_at || sent_at >= expires_at {
        Liveness::Expired { absolute: expires_at, idle: idle_expires_at }
    } else {
        Liveness::Active
    }
}
