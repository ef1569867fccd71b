//! Converts the messages of `Withdraw`, which cancels the `Acquire` with a given request id.

use jeton_types::command::Withdraw;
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
pub fn encode_request(header: WriteHeader<'_>, command: &Withdraw) -> v1::WithdrawRequest {
    v1::WithdrawRequest {
        tenant: header.tenant(),
        request: header.request(),
        lock: command.lock.to_wire(),
        acquire_id: command.acquire.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::WithdrawRequest) -> Result<WriteRequest, Violation> {
    let command = Withdraw {
        lock: decode_field("lock", request.lock)?,
        acquire: decode_field("acquire_id", request.acquire_id)?,
        // Cancel the `Acquire` even if it was retried. Only a node limits the cancellation to one
        // attempt, by giving that attempt's log position, when a caller disconnects.
        asked: None,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::WithdrawResponse, Failure> {
    let Success::Withdrawn = success else { return Err(reply_mismatch()) };
    Ok(v1::WithdrawResponse::default())
}

/// Decodes the response to `Withdraw`, which is either a success without data or a refusal.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::WithdrawResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
