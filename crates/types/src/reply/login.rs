//! Events for the history of logins, which each node stores outside the replicated state.

use std::sync::Arc;

use crate::ids::{ClientId, DeviceId, DurationMs, FamilyId, Position, SessionId, UnixMs};
use crate::reply::{Reuse, RevokedBy};

/// An event in the history of a login, such as a sign-in or a revocation. All replicas raise the
/// same events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginEvent {
    /// The log position of the command that caused this event.
    pub position: Position,
    /// When it happened.
    pub at: UnixMs,
    /// The id of the family that this event is about.
    pub family: FamilyId,
    /// The OAuth client that made the request.
    pub client: ClientId,
    /// The device that the call came from, if known.
    pub device: Option<DeviceId>,
    /// The session that the login is bound to.
    pub session: Option<SessionId>,
    /// The address that the call came from, if known.
    pub ip: Option<Arc<str>>,
    /// The type and details of the event.
    pub kind: LoginEventKind,
    /// The app version, taken from the login's attribute `release`. Set only if the event is a
    /// token reuse.
    pub release: Option<Arc<str>>,
}

/// The type and details of a [`LoginEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginEventKind {
    /// The user signed in. Contains the end of the login's absolute lifetime.
    SignedIn(UnixMs),
    /// The login was refreshed after being idle for this long.
    Refreshed(DurationMs),
    /// A spent refresh token was presented again.
    Reused(Reuse),
    /// The login was revoked individually, not together with other logins.
    Revoked(RevokedBy),
}
