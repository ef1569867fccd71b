//! Converts the messages of `Release`, which gives up the lease on a lock.

use jeton_types::command::Release;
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
pub fn encode_request(header: Header<'_>, command: &Release) -> v1::ReleaseRequest {
    v1::ReleaseRequest {
        tenant: header.tenant(),
        request: header.request(),
        lease: command.lease.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ReleaseRequest) -> Result<Write, Violation> {
    let command = Release { lease: decode_field("lease", request.lease)? };
    Ok(Write::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    done: Done,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::ReleaseResponse, Failure> {
    let Done::Released = done else { return Err(reply_mismatch()) };
    Ok(v1::ReleaseResponse::default())
}

/// Decodes the response to `Release`, which is either a success without data or a refusal.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ReleaseResponse) -> Result<Answer, Violation> {
    decode_write_outcome(response.position, response.refusal, ())
}
