//! `RequireReauthentication`: requires a subject to log in again.

use jeton_types::command::RequireReauthentication;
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

/// The decoded response.
pub type DecodedResponse = WriteOutcome<()>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    header: WriteHeader<'_>,
    command: &RequireReauthentication,
) -> v1::RequireReauthenticationRequest {
    v1::RequireReauthenticationRequest {
        tenant: header.tenant(),
        request: header.request(),
        subject: command.subject.to_wire(),
        reason: command.reason.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(
    request: v1::RequireReauthenticationRequest,
) -> Result<WriteRequest, Violation> {
    let command = RequireReauthentication {
        subject: decode_field("subject", request.subject)?,
        reason: decode_field("reason", request.reason)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RequireReauthenticationResponse, Failure> {
    // `Cut` means success: the requirement takes effect at the command's log position.
    let Success::Cut = success else { return Err(reply_mismatch()) };
    Ok(v1::RequireReauthenticationResponse::default())
}

/// Decodes the response, which carries no data if the subject is now required to log in again.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(
    response: v1::RequireReauthenticationResponse,
) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
