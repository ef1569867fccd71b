//! `RequireReauthentication`: requires a subject to log in again.

use jeton_types::command::RequireReauthentication;
use jeton_types::ids::Mac;
use jeton_types::reply::Done;

use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::Write;
use crate::encode::Header;
use crate::field::{Wire as _, decode_field};
use crate::pb::v1;
use crate::reply::reply_mismatch;

/// The decoded response.
pub type Answer = WriteOutcome<()>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    header: Header<'_>,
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
) -> Result<Write, Violation> {
    let command = RequireReauthentication {
        subject: decode_field("subject", request.subject)?,
        reason: decode_field("reason", request.reason)?,
    };
    Ok(Write::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    done: Done,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RequireReauthenticationResponse, Failure> {
    // `Cut` means success: the requirement takes effect at the command's log position.
    let Done::Cut = done else { return Err(reply_mismatch()) };
    Ok(v1::RequireReauthenticationResponse::default())
}

/// Decodes the response, which carries no data if the subject is now required to log in again.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::RequireReauthenticationResponse) -> Result<Answer, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
