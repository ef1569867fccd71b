//! Converts the messages of `EndSession`, which ends a single sign-on session, and lists the OAuth
//! clients to notify.

use jeton_types::command::EndSession;
use jeton_types::ids::{ClientId, Mac};
use jeton_types::reply::Success;

use super::{decode_clients, encode_page_token};
use crate::answer::{Revocation, WriteOutcome, decode_page_token};
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::end_session_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<SessionEnded>;

/// The result of ending a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionEnded {
    /// The outcome: the session was ended by this call, had already ended, or is unknown.
    pub revocation: Revocation,
    /// The OAuth clients that should be notified of the logout.
    pub clients: Vec<ClientId>,
    /// The page token for the remaining clients; `None` if there are no more.
    pub next: Option<String>,
}

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &EndSession) -> v1::EndSessionRequest {
    v1::EndSessionRequest {
        tenant: header.tenant(),
        request: header.request(),
        session: command.session.to_wire(),
        reason: command.reason.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::EndSessionRequest) -> Result<WriteRequest, Violation> {
    let command = EndSession {
        session: decode_field("session", request.session)?,
        reason: decode_field("reason", request.reason)?,
    };
    Ok(WriteRequest::new(command))
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::EndSessionResponse, Failure> {
    let ended = match success {
        Success::SessionEnded(session) => {
            let result = if session.already { Revocation::Already } else { Revocation::Revoked };
            // If the list of clients is truncated, add a page token for `ListSessionClients`.
            let next_page_token = match session.clients.last() {
                Some(last_client) if session.more => encode_page_token(last_client.as_str()),
                _ => String::new(),
            };
            let clients = session.clients.iter().map(|client| client.to_wire()).collect();
            v1::EndedSession { result: result.to_wire(), clients, next_page_token }
        }
        Success::NothingToRevoke => {
            v1::EndedSession { result: Revocation::Unknown.to_wire(), ..Default::default() }
        }
        _ => return Err(reply_mismatch()),
    };

    Ok(v1::EndSessionResponse { outcome: Some(Outcome::Ended(ended)), ..Default::default() })
}

/// Decodes the result, and the clients to notify.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::EndSessionResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Ended(session) => Ok(SessionEnded {
            revocation: decode_field("result", session.result)?,
            clients: decode_clients(session.clients)?,
            next: decode_page_token(session.next_page_token),
        }),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
