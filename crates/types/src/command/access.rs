//! The claims of an access token, and its index in a status list.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{
    CallerMs, ClientId, DeviceId, FamilyId, Jti, Position, SessionId, SubjectId, UnixMs,
};

/// See [`crate::command::Operation::TrackAccessToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackAccessToken {
    /// The claims that the token will have.
    pub claims: AccessClaims,
    /// The token's `exp` claim. Defaults to the latest expiry that the tenant allows.
    pub expires_at: Option<CallerMs>,
}

/// The location of an access token's revocation status: the URL of a token status list, and the
/// token's index in that list.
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
    /// The token's id (`jti` claim, RFC 7519 §4.1.7). A revocation by `jti` is detected only if
    /// `client` is set, too.
    pub jti: Option<Jti>,
    /// The subject (`sub` claim).
    pub subject: Option<SubjectId>,
    /// The OAuth client (`client_id` claim, RFC 9068 §2.2).
    pub client: Option<ClientId>,
    /// The device that the token was issued to.
    pub device: Option<DeviceId>,
    /// The session in which the token was issued (`sid` claim).
    pub session: Option<SessionId>,
    /// The refresh token family that the token was issued with.
    pub family: Option<FamilyId>,
    /// The token's `jpos` claim. It holds the position that Jeton returned for the rotation, or
    /// other write, that led to this access token.
    pub position: Option<Position>,
    /// The time of issue (`iat` claim), in Unix milliseconds.
    pub issued_at: Option<CallerMs>,
}

impl AccessClaims {
    /// Borrows these claims as [`Claims`].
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
            issued_at: self.issued_at.map(CallerMs::to_unix),
        }
    }
}

/// The claims of an access token that a revocation check uses. Set all claims that the token has,
/// because a revocation can't match a claim that is `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Claims<'a> {
    /// The token's id (`jti` claim). A revocation by `jti` is detected only if `client` is set,
    /// too.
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
    /// The token's `jpos` claim. It holds the position that Jeton returned for the rotation, or
    /// other write, that led to this access token.
    pub position: Option<Position>,
    /// The time of issue (`iat` claim), in Unix milliseconds.
    pub issued_at: Option<UnixMs>,
}

impl<'a> Claims<'a> {
    /// Returns the claims by which a cutoff can select tokens: subject, client, device and session.
    /// This is also the order of the bits in a cutoff's mask.
    #[inline]
    #[doc(hidden)] // Not part of the client's API.
    pub fn names(&self) -> [Option<&'a str>; 4] {
        [self.subject, self.client, self.device, self.session]
    }
}
