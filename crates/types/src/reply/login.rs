//! Events in the life of a login, for the history that nodes keep beside the replicated state.

use std::sync::Arc;

use crate::ids::{ClientId, DeviceId, DurationMs, FamilyId, Position, SessionId, UnixMs};
use crate::reply::{Reuse, RevokedBy};

/// An event in the life of a login. Every replica raises the same one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginEvent {
    /// Position of the command that raised it.
    pub position: Position,
    /// When it happened.
    pub at: UnixMs,
    /// The login: the family of its refresh tokens.
    pub family: FamilyId,
    /// The client that called.
    pub client: ClientId,
    /// The device that the call came from, if known.
    pub device: Option<DeviceId>,
    /// The session that the login is bound to.
    pub session: Option<SessionId>,
    /// The address that the call came from, if known.
    pub ip: Option<Arc<str>>,
    /// The type and details of the event.
    pub kind: LoginEventKind,
    /// The login's `release` attribute. Only set for a reuse.
    pub release: Option<Arc<str>>,
}

/// The type and details of a [`LoginEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginEventKind {
    /// The user signed in. The login ends at this time at the latest.
    SignedIn(UnixMs),
    /// The login was refreshed after being idle for this long.
    Refreshed(DurationMs),
    /// A spent refresh token was presented again.
    Reused(Reuse),
    /// The login was revoked individually, not together with other logins.
    Revoked(RevokedBy),
}
