//! Converts the messages of `RevokeFamily`, which revokes all refresh tokens of one login.

use jeton_types::command::RevokeFamily;
use jeton_types::ids::Mac;
use jeton_types::reply::Success;

use super::to_revocation;
use crate::answer::{Revocation, WriteOutcome};
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::revoke_family_response::Outcome;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<Revocation>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &RevokeFamily) -> v1::RevokeFamilyRequest {
    v1::RevokeFamilyRequest {
        tenant: header.tenant(),
        request: header.request(),
        family_id: command.family.to_wire(),
        reason: command.reason.to_wire(),
        // Set to report a theft: the device and IP address that reused a spent token.
        reused_from: command.reused_from.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::RevokeFamilyRequest) -> Result<WriteRequest, Violation> {
    let command = RevokeFamily {
        family: decode_field("family_id", request.family_id)?,
        reason: decode_field("reason", request.reason)?,
        reused_from: decode_field("reused_from", request.reused_from)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RevokeFamilyResponse, Failure> {
    let outcome = Outcome::Result(to_revocation(&success)?.to_wire());
    Ok(v1::RevokeFamilyResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the result of the revocation.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::RevokeFamilyResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Result(pb) => Ok(decode_field("result", pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
