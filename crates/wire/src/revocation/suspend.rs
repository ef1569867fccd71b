//! Converts the messages of `Suspend`, which blocks the tokens of a subject, client, token family
//! or tenant until `Resume` is called.

use jeton_types::command::Suspend;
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

/// The decoded response: `true` if the target was already suspended.
pub type DecodedResponse = WriteOutcome<bool>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &Suspend) -> v1::SuspendRequest {
    v1::SuspendRequest {
        tenant: header.tenant(),
        request: header.request(),
        what: command.what.to_wire(),
        reason: command.reason.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::SuspendRequest) -> Result<WriteRequest, Violation> {
    let command = Suspend {
        what: decode_field("what", request.what)?,
        reason: decode_field("reason", request.reason)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::SuspendResponse, Failure> {
    let Success::Suspended { already } = success else { return Err(reply_mismatch()) };
    Ok(v1::SuspendResponse { already, ..Default::default() })
}

/// Decodes the response: `true` if the target was already suspended.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::SuspendResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.already)
}
