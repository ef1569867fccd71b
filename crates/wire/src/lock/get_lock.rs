//! `GetLock`: returns a lock's holder, and how many callers wait for it.

use std::borrow::Borrow;

use jeton_types::ids::{LockName, TenantId};
use jeton_types::reply::LockView;

use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::get_lock_response::Outcome;
use crate::query::Query;
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<LockView>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    lock: &LockName,
    consistency: Consistency,
) -> v1::GetLockRequest {
    v1::GetLockRequest {
        tenant: tenant.to_wire(),
        lock: lock.to_wire(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::GetLockRequest) -> Result<Query, Violation> {
    let lock = decode_field("lock", request.lock)?;
    Ok(Query::Lock(lock))
}

impl ProtoConvert<v1::Lock> for LockView {
    fn to_wire(&self) -> v1::Lock {
        v1::Lock { held: self.held.to_wire(), waiters: self.waiters.to_wire() }
    }

    fn from_wire(pb: v1::Lock) -> Result<Self, Violation> {
        Ok(Self {
            held: decode_field("held", pb.held)?,
            waiters: decode_field("waiters", pb.waiters)?,
        })
    }
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(read: v1::ReadMark, view: impl Borrow<LockView>) -> v1::GetLockResponse {
    let view: &LockView = view.borrow();
    v1::GetLockResponse { read: Some(read), outcome: Some(Outcome::Lock(view.to_wire())) }
}

/// Decodes the state of the lock.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::GetLockResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Lock(pb) => Ok(decode_field("lock", pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
