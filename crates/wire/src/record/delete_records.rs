//! `DeleteRecords`: deletes all records that are indexed under a given index key.

use jeton_types::command::DeleteRecords;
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
    command: &DeleteRecords,
) -> v1::DeleteRecordsRequest {
    v1::DeleteRecordsRequest {
        tenant: header.tenant(),
        request: header.request(),
        kind: command.kind.to_wire(),
        index_key: command.index.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::DeleteRecordsRequest) -> Result<WriteRequest, Violation> {
    let command = DeleteRecords {
        kind: decode_field("kind", request.kind)?,
        index: decode_field("index_key", request.index_key)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::DeleteRecordsResponse, Failure> {
    // `Cut` means success: the deletion takes effect at the command's log position.
    let Success::Cut = success else { return Err(reply_mismatch()) };
    Ok(v1::DeleteRecordsResponse::default())
}

/// Decodes the position at which the records were deleted.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::DeleteRecordsResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
