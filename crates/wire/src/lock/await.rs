//! `Await`: returns the result that a lock's holder publishes (single flight), and optionally waits
//! until the result is available.
//!
//! A [`FlightState`] is `Landed` once the result is published, `Flying` while the holder computes
//! the result, and `Grounded` if there is neither a result nor a holder.

use jeton_types::ids::{DurationMs, Fence, TenantId};
use jeton_types::limits;
use jeton_types::reply::FlightState;

use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::await_response::Outcome;
use crate::query::{FlightQuery, Query};
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<FlightState>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    query: &FlightQuery,
    consistency: Consistency,
) -> v1::AwaitRequest {
    v1::AwaitRequest {
        tenant: tenant.to_wire(),
        lock: query.lock.to_wire(),
        after_fence: query.after.0,
        wait_ms: query.wait.0,
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::AwaitRequest) -> Result<Query, Violation> {
    let wait = DurationMs(request.wait_ms);
    let max = limits::LOCK_WAIT_MAX;
    if wait > max {
        let problem = format!("is {} ms: give 0 to {} ms", wait.0, max.0);
        return Err(Violation::new("wait_ms", problem));
    }

    let lock = decode_field("lock", request.lock)?;
    // Only a result that was published with a higher fencing token is returned.
    let after = Fence(request.after_fence);
    Ok(Query::Flight(FlightQuery { lock, after, wait }))
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(read: v1::ReadMark, flight: FlightState) -> v1::AwaitResponse {
    let outcome = match flight {
        FlightState::Landed { fence, sealed } => {
            Outcome::Landed(v1::FlightResult { fence: fence.0, sealed_result: sealed })
        }
        FlightState::Flying(held) => Outcome::Flying(held.to_wire()),
        FlightState::Grounded => Outcome::Grounded(true),
    };
    v1::AwaitResponse { read: Some(read), outcome: Some(outcome) }
}

/// Decodes the response to `Await`: the published result, the lock holder that is still
/// computing the result, or the absence of both.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::AwaitResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Landed(pb) => {
            Ok(FlightState::Landed { fence: Fence(pb.fence), sealed: pb.sealed_result })
        }
        Outcome::Flying(pb) => Ok(FlightState::Flying(decode_field("flying", pb)?)),
        Outcome::Grounded(_) => Ok(FlightState::Grounded),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
