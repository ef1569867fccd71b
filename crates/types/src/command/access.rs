//! The claims of an access token, and its place in a status list.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, DeviceId, FamilyId, Jti, Position, SessionId, SubjectId, UnixMs};

/// See [`crate::command::Operation::TrackAccessToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackAccessToken {
    /// The claims that the token will have.
    pub claims: AccessClaims,
    /// Its `exp`; if `None`, as late as the tenant allows.
    pub expires_at: Option<UnixMs>,
}

/// Where the status of an access token is published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusPlace {
    /// URL of the list: `uri` in the token's `status_list`.
    pub uri: Arc<str>,
    /// Index in the list: `idx` in the token's `status_list`.
    pub index: u32,
}

/// The claims of an access token, with valid values. See [`Claims`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AccessClaims {
    /// `jti` (RFC 7519 §4.1.7). Compared together with the client.
    pub jti: Option<Jti>,
    /// `sub`.
    pub subject: Option<SubjectId>,
    /// `client_id` (RFC 9068 §2.2).
    pub client: Option<ClientId>,
    /// The device that it was issued to.
    pub device: Option<DeviceId>,
    /// `sid`: the session in which it was issued.
    pub session: Option<SessionId>,
    /// The family of refresh tokens that it was issued with.
    pub family: Option<FamilyId>,
    /// `jpos`: position of the reply that it was created from.
    pub position: Option<Position>,
    /// `iat`, in Unix milliseconds.
    pub issued_at: Option<UnixMs>,
}

impl AccessClaims {
    /// Returns the same claims, borrowed.
    #[must_use]
    pub fn as_claims(&self) -> Claims<'_> {
        Claims {
            jti: self.jti.as_ref().map(Jti::as_str),
            subject: self.subject.as_ref().map(SubjectId::as_str),
            client: self.client.as_ref().map(ClientId::as_str),
            device: self.device.as_ref().map(DeviceId::as_str),
            session: self.session.as_ref().map(SessionId::as_str),
            family: self.family,
            position: self.position,
            issued_at: self.issued_at,
        }
    }
}

/// The claims of an access token. A claim that is `None` matches nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Claims<'a> {
    /// `jti`. Compared together with the client.
    pub jti: Option<&'a str>,
    /// `sub`.
    pub subject: Option<&'a str>,
    /// `client_id`.
    pub client: Option<&'a str>,
    /// The device that it was issued to.
    pub device: Option<&'a str>,
    /// `sid`: the session in which it was issued.
    pub session: Option<&'a str>,
    /// The family of refresh tokens that it was issued with.
    pub family: Option<FamilyId>,
    /// `jpos`: position of the reply that it was created from.
    pub position: Option<Position>,
    /// `iat`, in Unix milliseconds.
    pub issued_at: Option<UnixMs>,
}

impl<'a> Claims<'a> {
    /// The names that cutoffs can contain, in the order of the mask's bits.
    #[inline]
    #[doc(hidden)] // Not part of the client's API.
    pub fn names(&self) -> [Option<&'a str>; 4] {
        [self.subject, self.client, self.device, self.session]
    }
}
