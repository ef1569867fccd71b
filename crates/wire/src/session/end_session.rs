//! Encodes and decodes the messages of `EndSession`.

use jeton_types::command::EndSession;
use jeton_types::ids::{ClientId, Mac};
use jeton_types::reply::Done;

use super::{decode_clients, encode_page_token};
use crate::Failure;
use crate::answer::{Revocation, WriteOutcome, decode_page_token};
use crate::field::{Wire as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::end_session_response::Outcome;
use crate::reply::reply_mismatch;
use crate::request::request;
use crate::response::response_decoder;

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

request!(EndSession = EndSessionRequest { session: session, reason: reason });

pub(crate) fn encode_response(
    done: Done,
    _: Option<&Mac>,
) -> Result<v1::EndSessionResponse, Failure> {
    let ended = match done {
        Done::SessionEnded(session) => {
            let result = if session.already { Revocation::Already } else { Revocation::Revoked };
            // If the list of clients is truncated, add a page token for `ListSessionClients`.
            let last_client = session.clients.last().filter(|_| session.more);
            let next_page_token =
                last_client.map(|client| encode_page_token(client.as_str())).unwrap_or_default();
            let clients = session.clients.iter().map(|client| client.to_wire()).collect();
            v1::EndedSession { result: result.to_wire(), clients, next_page_token }
        }
        Done::NothingToRevoke => {
            v1::EndedSession { result: Revocation::Unknown.to_wire(), ..Default::default() }
        }
        _ => return Err(reply_mismatch()),
    };

    Ok(v1::EndSessionResponse { outcome: Some(Outcome::Ended(ended)), ..Default::default() })
}

response_decoder!(
    /// Decodes the result, and the clients to notify.
    (r: EndSessionResponse, position) -> WriteOutcome<SessionEnded> {
        Outcome::Ended(session) => SessionEnded {
            revocation: decode_field("result", session.result)?,
            clients: decode_clients(session.clients)?,
            next: decode_page_token(session.next_page_token),
        }
    }
);
