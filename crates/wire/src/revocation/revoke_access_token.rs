//! `RevokeAccessToken`: revokes an access token by its `jti` (RFC 7009).

use jeton_types::command::RevokeAccessToken;
use jeton_types::ids::Mac;
use jeton_types::reply::Success;

use super::to_revocation;
use crate::answer::{Revocation, WriteOutcome};
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::revoke_access_token_response::Outcome;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<Revocation>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    header: WriteHeader<'_>,
    command: &RevokeAccessToken,
) -> v1::RevokeAccessTokenRequest {
    v1::RevokeAccessTokenRequest {
        tenant: header.tenant(),
        request: header.request(),
        jti: command.jti.to_wire(),
        client: command.client.to_wire(),
        expires_at_unix_ms: command.expires_at.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(
    request: v1::RevokeAccessTokenRequest,
) -> Result<WriteRequest, Violation> {
    let command = RevokeAccessToken {
        jti: decode_field("jti", request.jti)?,
        client: decode_field("client", request.client)?,
        expires_at: decode_field("expires_at_unix_ms", request.expires_at_unix_ms)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RevokeAccessTokenResponse, Failure> {
    let outcome = Outcome::Result(to_revocation(&success)?.to_wire());
    Ok(v1::RevokeAccessTokenResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the result of the revocation.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(
    response: v1::RevokeAccessTokenResponse,
) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Result(pb) => Ok(decode_field("result", pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
