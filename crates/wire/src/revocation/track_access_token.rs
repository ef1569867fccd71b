//! `TrackAccessToken`: reserves an index in an OAuth Token Status List for an access token.
//! Resource servers look up that index to learn whether the token is revoked.

use jeton_types::access::{AccessClaims, StatusPlace};
use jeton_types::command::{Operation, TrackAccessToken};
use jeton_types::ids::Mac;
use jeton_types::reply::Success;

use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::track_access_token_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<StatusPlace>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    header: WriteHeader<'_>,
    track: &TrackAccessToken,
) -> v1::TrackAccessTokenRequest {
    v1::TrackAccessTokenRequest {
        tenant: header.tenant(),
        request: header.request(),
        claims: Some(track.claims.to_wire()),
        expires_at_unix_ms: track.expires_at.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(
    request: v1::TrackAccessTokenRequest,
) -> Result<WriteRequest, Violation> {
    let claims: AccessClaims = decode_field("claims", check::required("claims", request.claims)?)?;
    if claims.jti.is_some() && claims.client.is_none() && claims.family.is_none() {
        let problem = "is empty: send the client that the jti was issued to, or the token's family";
        return Err(Violation::new("claims.client", problem));
    }

    // A token without any identifying claim could never be matched by a revocation.
    let borrowed_claims = claims.as_claims();
    let ids = [
        borrowed_claims.jti,
        borrowed_claims.subject,
        borrowed_claims.client,
        borrowed_claims.device,
        borrowed_claims.session,
    ];
    if ids.iter().all(Option::is_none) && borrowed_claims.family.is_none() {
        let problem = "name nothing that could be revoked: send the token's subject and client, or \
                       its family";
        return Err(Violation::new("claims", problem));
    }

    let expires_at = decode_field("expires_at_unix_ms", request.expires_at_unix_ms)?;
    let track = Operation::TrackAccessToken(Box::new(TrackAccessToken { claims, expires_at }));
    Ok(WriteRequest::new(track))
}

impl ProtoConvert<v1::StatusPlace> for StatusPlace {
    fn to_wire(&self) -> v1::StatusPlace {
        v1::StatusPlace { uri: self.uri.to_wire(), idx: self.index.to_wire() }
    }

    fn from_wire(pb: v1::StatusPlace) -> Result<Self, Violation> {
        Ok(Self { uri: decode_field("uri", pb.uri)?, index: decode_field("idx", pb.idx)? })
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::TrackAccessTokenResponse, Failure> {
    let Success::AccessTokenTracked(entry) = success else { return Err(reply_mismatch()) };
    let outcome = Outcome::Place(entry.to_wire());
    Ok(v1::TrackAccessTokenResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the token's status list URI and index.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(
    response: v1::TrackAccessTokenResponse,
) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Place(pb) => Ok(StatusPlace::from_wire(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
