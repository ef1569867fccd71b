//! `TrackAccessToken`: reserves an index in a status list for an access token.

use jeton_types::access::AccessClaims;
use jeton_types::access::StatusPlace;
use jeton_types::command::{Operation, TrackAccessToken};
use jeton_types::reply::Done;

use crate::check::{self, Violation};
use crate::decode::Write;
use crate::encode::Header;
use crate::field::{Wire as _, decode_field, message};
use crate::pb::v1;
use crate::pb::v1::track_access_token_response::Outcome;
use crate::response::response;

/// Builds the request.
#[must_use]
pub fn encode_request(header: Header<'_>, track: &TrackAccessToken) -> v1::TrackAccessTokenRequest {
    v1::TrackAccessTokenRequest {
        tenant: header.tenant(),
        request: header.request(),
        claims: Some(track.claims.to_wire()),
        expires_at_unix_ms: track.expires_at.to_wire(),
    }
}

pub(crate) fn decode_request(request: v1::TrackAccessTokenRequest) -> Result<Write, Violation> {
    let claims: AccessClaims = decode_field("claims", check::required("claims", request.claims)?)?;
    if claims.jti.is_some() && claims.client.is_none() && claims.family.is_none() {
        let problem = "is empty: send the client that the jti was issued to, or the token's family";
        return Err(Violation::new("claims.client", problem));
    }

    // A token without any identifying claim could never be matched by a revocation.
    let names = claims.as_claims();
    let ids = [names.jti, names.subject, names.client, names.device, names.session];
    if ids.iter().all(Option::is_none) && names.family.is_none() {
        let problem = "name nothing that could be revoked: send the token's subject and client, or \
                       its family";
        return Err(Violation::new("claims", problem));
    }

    let expires_at = decode_field("expires_at_unix_ms", request.expires_at_unix_ms)?;
    let track = Operation::TrackAccessToken(Box::new(TrackAccessToken { claims, expires_at }));
    Ok(Write::new(track, None))
}

message!(StatusPlace = StatusPlace { uri: uri, index: idx });
response!(
    /// Decodes the token's status list URI and index.
    Done::AccessTokenTracked(entry) => TrackAccessTokenResponse::Place(*entry) -> StatusPlace
);
