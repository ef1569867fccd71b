//! Encodes and decodes the messages of `CreateSession`.

use jeton_types::command::CreateSession;
use jeton_types::reply::{Done, SessionCreated};

use crate::field::message;
use crate::pb::v1::create_session_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(
    CreateSession = CreateSessionRequest {
        session: session,
        subject: subject,
        device: device,
        attributes: attributes,
        payload: payload,
        lifetime: lifetime_ms,
        idle: idle_ms,
        authenticated_at: authenticated_at_position,
        proof: proof,
    }
);

message!(
    SessionCreated =
        CreatedSession { expires_at: expires_at_unix_ms, idle_expires_at: idle_expires_at_unix_ms }
);
response!(
    /// Decodes the expiry times of the new session.
    Done::SessionCreated(created) => CreateSessionResponse::Created(created) -> SessionCreated
);
