//! Commands about sessions and suspensions.
//!
//! A *session* is a user's single sign-on at the authorization server. A *suspension* is a
//! revocation that can be lifted again. Its target is a subject, client, refresh token family or
//! tenant.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::{
    ClientId, DeviceId, DurationMs, FamilyId, Position, SessionId, SubjectId, UnixMs,
};

/// The arguments of [`super::Operation::CreateSession`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "CreateSession")]
pub struct CreateSession {
    /// The session's id (`sid`), which the caller chooses. The id can be reused once the session's
    /// absolute lifetime and [`crate::limits::RETENTION`] have passed.
    pub session: SessionId,
    /// The user who signed in.
    pub subject: SubjectId,
    /// The session's device (user agent).
    pub device: Option<DeviceId>,
    /// Caller-defined attributes, sorted by their unique names.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// The caller's data, which the store does not interpret.
    pub payload: Bytes,
    /// Absolute lifetime, at most the tenant's `family_lifetime_max`, which is also the default.
    pub lifetime: Option<DurationMs>,
    /// Idle lifetime; the tenant's `idle_default` if `None`.
    pub idle: Option<DurationMs>,
    /// The cluster's log position at the time when the caller checked the user's credentials.
    /// Defaults to the position at which the session is created. Setting it lets a revocation
    /// between the check and the creation take effect.
    pub authenticated_at: Option<Position>,
    /// How the user authenticated.
    pub proof: Option<Proof>,
}

/// How a user authenticated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The authentication methods (`amr`, RFC 8176), at most [`crate::limits::PROOF_METHODS_MAX`].
    pub methods: Vec<Arc<str>>,
    /// The authentication context class (`acr`).
    pub context: Option<Arc<str>>,
    /// The time of authentication (`auth_time`). In a command, it defaults to the time when the
    /// command is applied.
    pub at: Option<UnixMs>,
}

/// The arguments of [`super::Operation::TouchSession`]. A field that is `None` leaves the session's
/// value unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "TouchSession")]
pub struct TouchSession {
    /// The session that was used.
    pub session: SessionId,
    /// The version that the session must still have. Required to change attributes or payload.
    pub version: Option<u64>,
    /// New attributes, which replace all old ones.
    pub attributes: Option<Vec<(Arc<str>, Arc<str>)>>,
    /// New payload, which replaces the old one.
    pub payload: Option<Bytes>,
    /// An OAuth client to add to the session's list of clients. Set this field if the user has
    /// signed in to a client that got no refresh token.
    pub client: Option<ClientId>,
    /// New details of how the user authenticated. Changing them does not require `version`.
    pub proof: Option<Proof>,
}

/// The arguments of [`super::Operation::EndSession`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndSession {
    /// The session to end.
    pub session: SessionId,
    /// A free-text reason, which is returned in the refusals that this revocation causes.
    pub reason: Option<Arc<str>>,
}

/// The target of a suspension.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Suspendable {
    /// Everything that belongs to a subject, including its sessions.
    Subject(SubjectId),
    /// Everything that was issued to a client.
    Client(ClientId),
    /// One family.
    Family(FamilyId),
    /// The whole tenant.
    Tenant,
}

/// The arguments of [`super::Operation::Suspend`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspend {
    /// The subject, client, family or tenant to suspend.
    pub what: Suspendable,
    /// A free-text reason, which is returned in the refusals that this suspension causes.
    pub reason: Option<Arc<str>>,
}

/// The arguments of [`super::Operation::Resume`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resume {
    /// The subject, client, family or tenant to resume.
    pub what: Suspendable,
}
