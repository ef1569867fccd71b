//! `SeenOnce`: detects the replay of a single-use proof, such as a DPoP proof.

use jeton_types::command::SeenOnce;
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
pub fn encode_request(header: WriteHeader<'_>, command: &SeenOnce) -> v1::SeenOnceRequest {
    v1::SeenOnceRequest {
        tenant: header.tenant(),
        request: header.request(),
        kind: command.kind.to_wire(),
        issuer: command.issuer.to_wire(),
        key: command.key.to_wire(),
        expires_at_unix_ms: command.expires_at.to_wire(),
        issued_at_unix_ms: command.issued_at.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::SeenOnceRequest) -> Result<WriteRequest, Violation> {
    let command = SeenOnce {
        kind: decode_field("kind", request.kind)?,
        issuer: decode_field("issuer", request.issuer)?,
        key: decode_field("key", request.key)?,
        expires_at: decode_field("expires_at_unix_ms", request.expires_at_unix_ms)?,
        issued_at: decode_field("issued_at_unix_ms", request.issued_at_unix_ms)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::SeenOnceResponse, Failure> {
    let Success::Fresh = success else { return Err(reply_mismatch()) };
    Ok(v1::SeenOnceResponse::default())
}

/// Decodes the response, which is a success without data if the proof was presented for the
/// first time.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::SeenOnceResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
