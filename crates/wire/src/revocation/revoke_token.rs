//! `RevokeToken`: revokes a refresh token's family (RFC 7009).

use jeton_types::command::{Operation, RevokeToken};
use jeton_types::ids::Mac;
use jeton_types::reply::Success;

use super::to_revocation;
use crate::answer::{Revocation, WriteOutcome};
use crate::check::{self, Violation};
use crate::decode::{WriteRequest, presented};
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::revoke_token_response::Outcome;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<Revocation>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, revoke: &RevokeToken) -> v1::RevokeTokenRequest {
    v1::RevokeTokenRequest {
        tenant: header.tenant(),
        request: header.request(),
        token: header.token(&revoke.token),
        client: revoke.client.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::RevokeTokenRequest) -> Result<WriteRequest, Violation> {
    let (token, mac) = presented(request.token)?;
    let client = decode_field("client", request.client)?;
    Ok(WriteRequest::new(Operation::RevokeToken(RevokeToken { token, client })).with_mac(mac))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RevokeTokenResponse, Failure> {
    let outcome = Outcome::Result(to_revocation(&success)?.to_wire());
    Ok(v1::RevokeTokenResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the result of the revocation.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::RevokeTokenResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Result(pb) => Ok(decode_field("result", pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
