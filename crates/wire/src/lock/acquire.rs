//! Converts the messages of `Acquire`, which requests a lease on a lock, and optionally waits until
//! the lock is free.

use jeton_types::command::Acquire;
use jeton_types::ids::Mac;
use jeton_types::reply::{LockGrant, Success};

use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::acquire_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<LockGrant>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &Acquire) -> v1::AcquireRequest {
    v1::AcquireRequest {
        tenant: header.tenant(),
        request: header.request(),
        lock: command.lock.to_wire(),
        holder: command.holder.to_wire(),
        ttl_ms: command.ttl.to_wire(),
        wait_ms: command.wait.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::AcquireRequest) -> Result<WriteRequest, Violation> {
    let command = Acquire {
        lock: decode_field("lock", request.lock)?,
        holder: decode_field("holder", request.holder)?,
        ttl: decode_field("ttl_ms", request.ttl_ms)?,
        wait: decode_field("wait_ms", request.wait_ms)?,
    };
    Ok(WriteRequest::new(command))
}

impl ProtoConvert<v1::LockGrant> for LockGrant {
    fn to_wire(&self) -> v1::LockGrant {
        v1::LockGrant {
            fence: self.fence.to_wire(),
            ttl_ms: self.ttl.to_wire(),
            waited: self.waited.to_wire(),
        }
    }

    fn from_wire(pb: v1::LockGrant) -> Result<Self, Violation> {
        Ok(Self {
            fence: decode_field("fence", pb.fence)?,
            ttl: decode_field("ttl_ms", pb.ttl_ms)?,
            waited: decode_field("waited", pb.waited)?,
        })
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
///
/// `Success::Queued` needs no encoding, because it is never sent to the caller. The node keeps the
/// call open, and responds when the wait for the lock is over.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::AcquireResponse, Failure> {
    let Success::Granted(granted) = success else { return Err(reply_mismatch()) };
    let outcome = Outcome::Granted(granted.to_wire());
    Ok(v1::AcquireResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the granted lease.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::AcquireResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Granted(pb) => Ok(LockGrant::from_wire(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
