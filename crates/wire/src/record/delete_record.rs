//! Encodes and decodes the messages of `DeleteRecord`.

use jeton_types::command::DeleteRecord;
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

/// The decoded response: whether the record existed.
pub type DecodedResponse = WriteOutcome<bool>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &DeleteRecord) -> v1::DeleteRecordRequest {
    v1::DeleteRecordRequest {
        tenant: header.tenant(),
        request: header.request(),
        kind: command.kind.to_wire(),
        key: command.key.to_wire(),
        version: command.version.to_wire(),
        created_position: command.created.to_wire(),
        // Set to report a theft: the device and IP address that reused a spent token.
        reused_from: command.reused_from.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::DeleteRecordRequest) -> Result<WriteRequest, Violation> {
    let command = DeleteRecord {
        kind: decode_field("kind", request.kind)?,
        key: decode_field("key", request.key)?,
        version: decode_field("version", request.version)?,
        created: decode_field("created_position", request.created_position)?,
        reused_from: decode_field("reused_from", request.reused_from)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::DeleteRecordResponse, Failure> {
    let Success::RecordDeleted { existed } = success else { return Err(reply_mismatch()) };
    Ok(v1::DeleteRecordResponse { existed, ..Default::default() })
}

/// Decodes whether the record existed.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::DeleteRecordResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.existed)
}
