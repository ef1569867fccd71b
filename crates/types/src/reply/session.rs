//! Replies about sessions.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Refusal;
use crate::command::Proof;
use crate::ids::{ClientId, DeviceId, Position, SessionId, SubjectId, UnixMs};

/// A new session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionCreated {
    /// When the session's absolute lifetime ends.
    pub expires_at: UnixMs,
    /// When the session expires unless it is touched first.
    pub idle_expires_at: UnixMs,
}

/// The reply to `TouchSession`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionTouched {
    /// The session's current version. The next request that changes the session's attributes or
    /// payload must send it as the expected version.
    pub version: u64,
    /// When the session expires unless it is touched again first.
    pub idle_expires_at: UnixMs,
}

/// A session that was ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionEnded {
    /// Whether the session had already ended, so that nothing changed.
    pub already: bool,
    /// The OAuth clients that had families bound to the session, and need an OpenID Connect
    /// Back-Channel Logout. At most [`crate::limits::NOTIFIED_CLIENTS_MAX`] are listed, sorted by
    /// name length and then bytewise.
    pub clients: Vec<ClientId>,
    /// Whether `clients` is truncated. `ListSessionClients` returns the remaining clients.
    pub more: bool,
}

/// A session as `GetSession` returns it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionView {
    /// The session's id (`sid`).
    pub session: SessionId,
    /// The user who signed in.
    pub subject: SubjectId,
    /// The session's device.
    pub device: Option<DeviceId>,
    /// The session's attributes, sorted by name.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// The caller's data, which the store does not interpret. Listings omit it.
    pub payload: Bytes,
    /// The current version. Pass it to `TouchSession` to change attributes or payload.
    pub version: u64,
    /// The number of distinct OAuth clients that had a family bound to the session, or that
    /// `TouchSession` added.
    pub clients: u32,
    /// The log position at which the session was created.
    pub created: Position,
    /// When the session was created.
    pub created_at: UnixMs,
    /// The log position at which the user's credentials were checked. A matching cutoff or
    /// `RequireReauthentication` at a later position revokes the session.
    pub authenticated_at: Position,
    /// Time of the last touch, or of creation.
    pub touched_at: UnixMs,
    /// When the session's absolute lifetime ends.
    pub expires_at: UnixMs,
    /// When the session expires unless it is touched first.
    pub idle_expires_at: UnixMs,
    /// Why the session is not active; `None` if it is active.
    pub dead: Option<Refusal>,
    /// How the user authenticated, if known.
    #[serde(default)]
    pub proof: Option<Proof>,
}
