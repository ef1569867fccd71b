//! Encodes and decodes the messages of `GetSession`.

use jeton_types::ids::{SessionId, TenantId};
use jeton_types::reply::SessionView;

use super::view;
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::get_session_response::Outcome;
use crate::query::Query;
use crate::{Failure, encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<SessionView>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    session: &SessionId,
    consistency: Consistency,
) -> v1::GetSessionRequest {
    v1::GetSessionRequest {
        tenant: tenant.to_wire(),
        session: session.to_wire(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::GetSessionRequest) -> Result<Query, Violation> {
    let session = decode_field("session", request.session)?;
    Ok(Query::Session(session))
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
///
/// # Errors
/// Returns a [`Failure`] if the refusal that explains why the session is inactive (`dead`) can only
/// be sent as a gRPC error.
pub fn encode_response(
    read: v1::ReadMark,
    session: SessionView,
) -> Result<v1::GetSessionResponse, Failure> {
    let outcome = Some(Outcome::Session(view::encode(session)?.into()));
    Ok(v1::GetSessionResponse { read: Some(read), outcome })
}

/// Decodes the session, which may have ended.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::GetSessionResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Session(session) => Ok(view::decode(*session)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
