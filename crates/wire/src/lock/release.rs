//! Converts the messages of `Release`, which gives up the lease on a lock.

use jeton_types::command::Release;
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
pub fn encode_request(header: WriteHeader<'_>, command: &Release) -> v1::ReleaseRequest {
    v1::ReleaseRequest {
        tenant: header.tenant(),
        request: header.request(),
        lease: command.lease.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ReleaseRequest) -> Result<WriteRequest, Violation> {
    let command = Release { lease: decode_field("lease", request.lease)? };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::ReleaseResponse, Failure> {
    let Success::Released = success else { return Err(reply_mismatch()) };
    Ok(v1::ReleaseResponse::default())
}

/// Decodes the response to `Release`, which is either a success without data or a refusal.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ReleaseResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
