//! Encodes and decodes the messages of `TouchSession`.

use jeton_types::command::TouchSession;
use jeton_types::reply::{Done, SessionTouched};

use crate::field::message;
use crate::pb::v1::touch_session_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(
    TouchSession = TouchSessionRequest {
        session: session,
        version: version,
        attributes: attributes,
        payload: payload,
        client: client,
        proof: proof,
    }
);

message!(
    SessionTouched = TouchedSession { version: version, idle_expires_at: idle_expires_at_unix_ms }
);
response!(
    /// Decodes the session's new version and idle expiry time.
    Done::SessionTouched(touched) => TouchSessionResponse::Touched(touched) -> SessionTouched
);
