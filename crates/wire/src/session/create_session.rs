//! Converts the messages of `CreateSession`, which stores a user's single sign-on session.

use jeton_types::command::CreateSession;
use jeton_types::ids::Mac;
use jeton_types::reply::{SessionCreated, Success};

use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::create_session_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<SessionCreated>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    header: WriteHeader<'_>,
    command: &CreateSession,
) -> v1::CreateSessionRequest {
    v1::CreateSessionRequest {
        tenant: header.tenant(),
        request: header.request(),
        session: command.session.to_wire(),
        subject: command.subject.to_wire(),
        device: command.device.to_wire(),
        attributes: command.attributes.to_wire(),
        payload: command.payload.to_wire(),
        lifetime_ms: command.lifetime.to_wire(),
        idle_ms: command.idle.to_wire(),
        authenticated_at_position: command.authenticated_at.to_wire(),
        // How and when the user authenticated (`amr`, `acr` and `auth_time`).
        proof: command.proof.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::CreateSessionRequest) -> Result<WriteRequest, Violation> {
    let command = CreateSession {
        session: decode_field("session", request.session)?,
        subject: decode_field("subject", request.subject)?,
        device: decode_field("device", request.device)?,
        attributes: decode_field("attributes", request.attributes)?,
        payload: decode_field("payload", request.payload)?,
        lifetime: decode_field("lifetime_ms", request.lifetime_ms)?,
        idle: decode_field("idle_ms", request.idle_ms)?,
        authenticated_at: decode_field(
            "authenticated_at_position",
            request.authenticated_at_position,
        )?,
        proof: decode_field("proof", request.proof)?,
    };
    Ok(WriteRequest::new(command))
}

impl ProtoConvert<v1::CreatedSession> for SessionCreated {
    fn to_wire(&self) -> v1::CreatedSession {
        v1::CreatedSession {
            expires_at_unix_ms: self.expires_at.to_wire(),
            idle_expires_at_unix_ms: self.idle_expires_at.to_wire(),
        }
    }

    fn from_wire(pb: v1::CreatedSession) -> Result<Self, Violation> {
        Ok(Self {
            expires_at: decode_field("expires_at_unix_ms", pb.expires_at_unix_ms)?,
            idle_expires_at: decode_field("idle_expires_at_unix_ms", pb.idle_expires_at_unix_ms)?,
        })
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::CreateSessionResponse, Failure> {
    let Success::SessionCreated(created) = success else { return Err(reply_mismatch()) };
    let outcome = Outcome::Created(created.to_wire());
    Ok(v1::CreateSessionResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the expiry times of the new session.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::CreateSessionResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Created(pb) => Ok(SessionCreated::from_wire(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
