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
    /// When it expires if it isn't touched before.
    pub idle_expires_at: UnixMs,
}

/// A session that was used.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionTouched {
    /// Version for the next change.
    pub version: u64,
    /// When it expires if it isn't touched before.
    pub idle_expires_at: UnixMs,
}

/// A session that was ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionEnded {
    /// Whether the session had already ended, so that nothing changed.
    pub already: bool,
    /// Clients to notify (OpenID Connect Back-Channel Logout): those of the families that were
    /// bound to the session. Sorted by the length of their names, then by bytes; at most
    /// [`crate::limits::NOTIFIED_CLIENTS_MAX`].
    pub clients: Vec<ClientId>,
    /// Whether there are more clients. List them, starting after the last one here.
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
    /// Version for `TouchSession`.
    pub version: u64,
    /// The number of distinct clients: of bound families, or added by `TouchSession`.
    pub clients: u32,
    /// Position of its creation.
    pub created: Position,
    /// Time of its creation.
    pub created_at: UnixMs,
    /// Position at which the user's credentials were checked. Cutoffs and `RequireReauthentication`
    /// are compared with it.
    pub authenticated_at: Position,
    /// Time of the last touch, or of creation.
    pub touched_at: UnixMs,
    /// When its absolute lifetime ends.
    pub expires_at: UnixMs,
    /// When it expires if it isn't touched before.
    pub idle_expires_at: UnixMs,
    /// Why the session is not active; `None` if it is active.
    pub dead: Option<Refusal>,
    /// How the user authenticated, if known.
    #[serde(default)]
    pub proof: Option<Proof>,
}
