//! Converts the messages of `Publish`, with which a lock's holder sends its computed result to the
//! waiting callers.

use jeton_types::command::Publish;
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
pub fn encode_request(header: WriteHeader<'_>, command: &Publish) -> v1::PublishRequest {
    v1::PublishRequest {
        tenant: header.tenant(),
        request: header.request(),
        lease: command.lease.to_wire(),
        sealed_result: command.sealed.to_wire(),
        ttl_ms: command.ttl.to_wire(),
        release: command.release.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::PublishRequest) -> Result<WriteRequest, Violation> {
    let command = Publish {
        lease: decode_field("lease", request.lease)?,
        sealed: decode_field("sealed_result", request.sealed_result)?,
        ttl: decode_field("ttl_ms", request.ttl_ms)?,
        release: decode_field("release", request.release)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::PublishResponse, Failure> {
    let Success::Published = success else { return Err(reply_mismatch()) };
    Ok(v1::PublishResponse::default())
}

/// Decodes the response to `Publish`, which is either a success without data or a refusal.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::PublishResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
