//! Converts the messages of `Resume`, which lifts the suspension of a subject, client, token family
//! or tenant.

use jeton_types::command::Resume;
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

/// The decoded response: `true` if the target was not suspended.
pub type DecodedResponse = WriteOutcome<bool>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &Resume) -> v1::ResumeRequest {
    v1::ResumeRequest {
        tenant: header.tenant(),
        request: header.request(),
        what: command.what.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ResumeRequest) -> Result<WriteRequest, Violation> {
    let command = Resume { what: decode_field("what", request.what)? };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::ResumeResponse, Failure> {
    let Success::Resumed { already } = success else { return Err(reply_mismatch()) };
    Ok(v1::ResumeResponse { already, ..Default::default() })
}

/// Decodes the response: `true` if the target was not suspended.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ResumeResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.already)
}
