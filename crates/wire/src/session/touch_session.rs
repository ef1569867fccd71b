//! Converts the messages of `TouchSession`, which restarts a session's idle timeout, and optionally
//! updates its data.

use jeton_types::command::TouchSession;
use jeton_types::ids::Mac;
use jeton_types::reply::{SessionTouched, Success};

use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::touch_session_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<SessionTouched>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &TouchSession) -> v1::TouchSessionRequest {
    v1::TouchSessionRequest {
        tenant: header.tenant(),
        request: header.request(),
        session: command.session.to_wire(),
        version: command.version.to_wire(),
        attributes: command.attributes.to_wire(),
        payload: command.payload.to_wire(),
        client: command.client.to_wire(),
        // How and when the user authenticated (`amr`, `acr` and `auth_time`).
        proof: command.proof.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::TouchSessionRequest) -> Result<WriteRequest, Violation> {
    let command = TouchSession {
        session: decode_field("session", request.session)?,
        version: decode_field("version", request.version)?,
        attributes: decode_field("attributes", request.attributes)?,
        payload: decode_field("payload", request.payload)?,
        client: decode_field("client", request.client)?,
        proof: decode_field("proof", request.proof)?,
    };
    Ok(WriteRequest::new(command))
}

impl ProtoConvert<v1::TouchedSession> for SessionTouched {
    fn to_wire(&self) -> v1::TouchedSession {
        v1::TouchedSession {
            version: self.version.to_wire(),
            idle_expires_at_unix_ms: self.idle_expires_at.to_wire(),
        }
    }

    fn from_wire(pb: v1::TouchedSession) -> Result<Self, Violation> {
        Ok(Self {
            version: decode_field("version", pb.version)?,
            idle_expires_at: decode_field("idle_expires_at_unix_ms", pb.idle_expires_at_unix_ms)?,
        })
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::TouchSessionResponse, Failure> {
    let Success::SessionTouched(touched) = success else { return Err(reply_mismatch()) };
    let outcome = Outcome::Touched(touched.to_wire());
    Ok(v1::TouchSessionResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the session's new version and idle expiry time.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::TouchSessionResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Touched(pb) => Ok(SessionTouched::from_wire(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
