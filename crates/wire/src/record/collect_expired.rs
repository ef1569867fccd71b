//! `CollectExpired`: deletes the expired records of a kind that is configured to keep its records
//! after they expire.

use jeton_types::command::{CollectExpired, Operation};
use jeton_types::ids::Mac;
use jeton_types::limits;
use jeton_types::reply::Success;

use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::reply::reply_mismatch;

/// The result of `CollectExpired`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Collected {
    /// Number of deleted records.
    pub count: u32,
    /// Whether more expired records remain.
    pub more: bool,
}

/// The decoded response.
pub type DecodedResponse = WriteOutcome<Collected>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    header: WriteHeader<'_>,
    collect: &CollectExpired,
) -> v1::CollectExpiredRequest {
    v1::CollectExpiredRequest {
        tenant: header.tenant(),
        request: header.request(),
        kind: collect.kind.to_wire(),
        before_unix_ms: collect.before.to_wire(),
        records_max: collect.rows_max,
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(
    request: v1::CollectExpiredRequest,
) -> Result<WriteRequest, Violation> {
    let max = limits::COLLECT_ROWS_MAX;
    let requested = request.records_max;
    if requested > max {
        let problem = format!("is {requested}: the limit is {max}; call again for more");
        return Err(Violation::new("records_max", problem));
    }

    let command = CollectExpired {
        kind: decode_field("kind", request.kind)?,
        before: decode_field("before_unix_ms", request.before_unix_ms)?,
        rows_max: if requested == 0 { max } else { requested },
    };
    Ok(WriteRequest::new(Operation::CollectExpired(command)))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::CollectExpiredResponse, Failure> {
    let Success::Collected { count, more } = success else { return Err(reply_mismatch()) };
    Ok(v1::CollectExpiredResponse { count, more, ..Default::default() })
}

/// Decodes the response.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::CollectExpiredResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(
        response.position,
        response.refusal,
        Collected { count: response.count, more: response.more },
    )
}
