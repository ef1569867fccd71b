//! Converts the messages of `UpdateFamily`, which changes the attributes, payload or grace period
//! of a refresh token family.

use jeton_types::command::UpdateFamily;
use jeton_types::ids::Mac;
use jeton_types::reply::Success;

use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::reply::reply_mismatch;

/// The decoded response: the family's new version.
pub type DecodedResponse = WriteOutcome<u64>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &UpdateFamily) -> v1::UpdateFamilyRequest {
    let (grace_ms, grace_until_used) = command.grace.to_wire();
    v1::UpdateFamilyRequest {
        tenant: header.tenant(),
        request: header.request(),
        family_id: command.family.to_wire(),
        version: command.version.to_wire(),
        attributes: command.attributes.to_wire(),
        payload: command.payload.to_wire(),
        grace_ms,
        grace_until_used,
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::UpdateFamilyRequest) -> Result<WriteRequest, Violation> {
    check_has_changes(&request)?;

    let command = UpdateFamily {
        family: decode_field("family_id", request.family_id)?,
        version: decode_field("version", request.version)?,
        attributes: decode_field("attributes", request.attributes)?,
        payload: decode_field("payload", request.payload)?,
        grace: decode_field("grace_ms", (request.grace_ms, request.grace_until_used))?,
    };
    Ok(WriteRequest::new(command))
}

fn check_has_changes(request: &v1::UpdateFamilyRequest) -> Result<(), Violation> {
    if request.attributes.is_none()
        && request.payload.is_none()
        && request.grace_ms.is_none()
        && !request.grace_until_used
    {
        let problem = "changes nothing: set attributes, payload or grace_ms";
        return Err(Violation::new("attributes", problem));
    }
    Ok(())
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::UpdateFamilyResponse, Failure> {
    let Success::FamilyUpdated { version } = success else { return Err(reply_mismatch()) };
    Ok(v1::UpdateFamilyResponse { version, ..Default::default() })
}

/// Decodes the family's new version.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::UpdateFamilyResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.version)
}
