//! Encodes and decodes the messages of `EndSession`.

use jeton_types::command::EndSession;
use jeton_types::ids::{ClientId, Mac};
use jeton_types::reply::Done;

use super::{clients, token};
use crate::Failure;
use crate::answer::{Revocation, WriteOutcome, next};
use crate::field::{Wire as _, read};
use crate::pb::v1;
use crate::pb::v1::end_session_response::Outcome;
use crate::reply::misfit;
use crate::request::request;
use crate::response::answer;

/// The result of ending a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionEnded {
    /// Whether this call ended the session, it had ended before, or it is unknown.
    pub revocation: Revocation,
    /// Clients to notify.
    pub clients: Vec<ClientId>,
    /// The page token for the remaining clients; `None` if there are no more.
    pub next: Option<String>,
}

request!(EndSession = EndSessionRequest { session: session, reason: reason });

pub(crate) fn reply(done: Done, _: Option<&Mac>) -> Result<v1::EndSessionResponse, Failure> {
    let ended = match done {
        Done::SessionEnded(it) => {
            let result = if it.already { Revocation::Already } else { Revocation::Revoked };
            let last = it.clients.last().filter(|_| it.more);
            let next_page_token = last.map(|client| token(client.as_str())).unwrap_or_default();
            let clients = it.clients.iter().map(|client| client.to_wire()).collect();
            v1::EndedSession { result: result.to_wire(), clients, next_page_token }
        }
        Done::NothingToRevoke => {
            v1::EndedSession { result: Revocation::Unknown.to_wire(), ..Default::default() }
        }
        _ => return Err(misfit()),
    };
    Ok(v1::EndSessionResponse { outcome: Some(Outcome::Ended(ended)), ..Default::default() })
}

answer!(
    /// Decodes the result, and the clients to notify.
    (r: EndSessionResponse, position) -> WriteOutcome<SessionEnded> {
        Outcome::Ended(it) => SessionEnded {
            revocation: read("result", it.result)?,
            clients: clients(it.clients)?,
            next: next(it.next_page_token),
        }
    }
);
