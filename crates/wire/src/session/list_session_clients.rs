//! `ListSessionClients`: lists the clients for which families were bound to a session.

use jeton_types::ids::{ClientId, SessionId, TenantId};
use jeton_types::reply::Page as Rows;

use super::{after, client, token};
use crate::answer::{Page, ReadOutcome, page};
use crate::check::Violation;
use crate::decode::{Consistency, page_size};
use crate::encode;
use crate::field::{Wire as _, read};
use crate::pb::v1;
use crate::pb::v1::list_session_clients_response::Outcome;
use crate::query::{ClientPageQuery, Query};
use crate::response::answer;

/// Builds the request for a page. `page_token` is empty for the first one.
#[must_use]
pub fn encode(
    tenant: &TenantId,
    session: &SessionId,
    rows_max: u32,
    page_token: &str,
    consistency: Consistency,
) -> v1::ListSessionClientsRequest {
    v1::ListSessionClientsRequest {
        tenant: tenant.to_wire(),
        session: session.to_wire(),
        page_size: rows_max,
        page_token: page_token.to_owned(),
        consistency: encode::consistency(consistency),
    }
}

pub(crate) fn decode(r: v1::ListSessionClientsRequest) -> Result<Query, Violation> {
    Ok(Query::SessionClients(ClientPageQuery {
        session: read("session", r.session)?,
        after: after(&r.page_token, ClientId::new)?,
        rows_max: page_size(r.page_size)?,
    }))
}

/// Builds the response.
#[must_use]
pub fn reply(read: v1::ReadMark, page: Rows<ClientId, ClientId>) -> v1::ListSessionClientsResponse {
    let page = v1::ClientPage {
        clients: page.rows.iter().map(|client| client.to_wire()).collect(),
        next_page_token: page.next.map(|id| token(id.as_str())).unwrap_or_default(),
    };
    v1::ListSessionClientsResponse { read: Some(read), outcome: Some(Outcome::Page(page)) }
}

answer!(
    /// Decodes one page of the listing.
    (r: ListSessionClientsResponse, read) -> ReadOutcome<Page<ClientId>> {
        Outcome::Page(it) => page(it.clients, it.next_page_token, client)?
    }
);
