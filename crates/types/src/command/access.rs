//! The claims of an access token, and its index in a status list.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{ClientId, DeviceId, FamilyId, Jti, Position, SessionId, SubjectId, UnixMs};

/// See [`crate::command::Operation::TrackAccessToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackAccessToken {
    /// The claims that the token will have.
    pub claims: AccessClaims,
    /// The token's `exp` claim. Defaults to the latest expiry that the tenant allows.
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

/// The owned and validated form of [`Claims`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AccessClaims {
    /// `jti` (RFC 7519 §4.1.7). Compared together with the client.
    pub jti: Option<Jti>,
    /// The subject (`sub` claim).
    pub subject: Option<SubjectId>,
    /// `client_id` (RFC 9068 §2.2).
    pub client: Option<ClientId>,
    /// The device that the token was issued to.
    pub device: Option<DeviceId>,
    /// The session in which the token was issued (`sid` claim).
    pub session: Option<SessionId>,
    /// The refresh token family that the token was issued with.
    pub family: Option<FamilyId>,
    /// The position of the reply from which the token was created (`jpos` claim).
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
    /// The token's id (`jti` claim). It is checked only together with `client`.
    pub jti: Option<&'a str>,
    /// The subject (`sub` claim).
    pub subject: Option<&'a str>,
    /// The OAuth client (`client_id` claim).
    pub client: Option<&'a str>,
    /// The device that the token was issued to.
    pub device: Option<&'a str>,
    /// The session in which the token was issued (`sid` claim).
    pub session: Option<&'a str>,
    /// The refresh token family that the token was issued with.
    pub family: Option<FamilyId>,
    /// The position of the response from which the token was created (`jpos` claim).
    pub position: Option<Position>,
    /// The time of issue (`iat` claim), in Unix milliseconds.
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
