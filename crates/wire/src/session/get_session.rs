//! Encodes and decodes the messages of `GetSession`.

use jeton_types::ids::SessionId;
use jeton_types::reply::SessionView;

use super::view;
use crate::Failure;
use crate::answer::ReadOutcome;
use crate::field::Wire as _;
use crate::pb::v1;
use crate::pb::v1::get_session_response::Outcome;
use crate::query::Query;
use crate::request::read_request;
use crate::response::response_decoder;

read_request!(GetSessionRequest { session: &SessionId } => Query::Session);

/// Builds the response.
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

response_decoder!(
    /// Decodes the session, which may have ended.
    (r: GetSessionResponse, read) -> ReadOutcome<SessionView> {
        Outcome::Session(session) => view::decode(*session)?
    }
);
