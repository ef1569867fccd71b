//! `UpdateRecord`: changes only those fields of a record that are set in the request.

use jeton_types::command::UpdateRecord;
use jeton_types::ids::{KeyDigest, Mac};
use jeton_types::reply::Success;

use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::reply::reply_mismatch;

/// The decoded response: the record's new version.
pub type DecodedResponse = WriteOutcome<u64>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &UpdateRecord) -> v1::UpdateRecordRequest {
    v1::UpdateRecordRequest {
        tenant: header.tenant(),
        request: header.request(),
        kind: command.kind.to_wire(),
        key: command.key.to_wire(),
        version: command.version.to_wire(),
        value: command.value.to_wire(),
        lifetime_ms: command.lifetime.to_wire(),
        expires_at_unix_ms: command.ends_at.to_wire(),
        index_keys: command.index.to_wire(),
        created_position: command.created.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::UpdateRecordRequest) -> Result<WriteRequest, Violation> {
    let command = UpdateRecord {
        kind: decode_field("kind", request.kind)?,
        key: decode_field("key", request.key)?,
        version: decode_field("version", request.version)?,
        value: decode_field("value", request.value)?,
        lifetime: decode_field("lifetime_ms", request.lifetime_ms)?,
        ends_at: decode_field("expires_at_unix_ms", request.expires_at_unix_ms)?,
        index: decode_field("index_keys", request.index_keys)?,
        created: decode_field("created_position", request.created_position)?,
    };
    Ok(WriteRequest::new(command))
}

/// The wrapper message distinguishes "keep the index keys" (unset) from an empty list.
impl ProtoConvert<v1::IndexKeys> for Vec<KeyDigest> {
    fn to_wire(&self) -> v1::IndexKeys {
        v1::IndexKeys { keys: self.to_wire() }
    }

    fn from_wire(pb: v1::IndexKeys) -> Result<Self, Violation> {
        decode_field("keys", pb.keys)
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::UpdateRecordResponse, Failure> {
    let Success::RecordPut { version } = success else { return Err(reply_mismatch()) };
    Ok(v1::UpdateRecordResponse { version, ..Default::default() })
}

/// Decodes the record's new version.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::UpdateRecordResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.version)
}
