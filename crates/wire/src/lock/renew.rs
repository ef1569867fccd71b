//! `Renew`: renews many leases at once.

use jeton_types::command::Renew;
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

/// The decoded response: the indexes of the leases that could not be renewed.
pub type DecodedResponse = WriteOutcome<Vec<u32>>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &Renew) -> v1::RenewRequest {
    v1::RenewRequest {
        tenant: header.tenant(),
        request: header.request(),
        leases: command.leases.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::RenewRequest) -> Result<WriteRequest, Violation> {
    let command = Renew { leases: decode_field("leases", request.leases)? };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::RenewResponse, Failure> {
    let Success::Renewed { lost } = success else { return Err(reply_mismatch()) };
    Ok(v1::RenewResponse { lost, ..Default::default() })
}

/// Decodes the response to `Renew`: the indexes of the requested leases that the caller no
/// longer holds.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::RenewResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.lost)
}
