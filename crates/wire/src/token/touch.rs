//! Converts the messages of `Touch`, which reports whether the OAuth client has received its newest
//! refresh token.

use jeton_types::command::{Operation, Touch};
use jeton_types::ids::Mac;
use jeton_types::reply::{Refusal, Success};

use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::{WriteRequest, presented};
use crate::encode::WriteHeader;
use crate::pb::v1;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<()>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, touch: &Touch) -> v1::TouchRequest {
    v1::TouchRequest {
        tenant: header.tenant(),
        request: header.request(),
        token: header.token(&touch.token),
        undelivered: touch.undelivered,
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::TouchRequest) -> Result<WriteRequest, Violation> {
    let (token, mac) = presented(request.token)?;
    let touch = Touch::new(token, request.undelivered);
    Ok(WriteRequest::new(Operation::Touch(touch)).with_mac(mac))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::TouchResponse, Failure> {
    let refusal = match success {
        Success::Touched => None,
        // The family already has a newer token, so the presented token is reported as spent.
        Success::Superseded { head } => Some(refusal::encode(Refusal::Spent { head })?),
        _ => return Err(reply_mismatch()),
    };
    Ok(v1::TouchResponse { refusal, ..Default::default() })
}

/// Decodes the response.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::TouchResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
