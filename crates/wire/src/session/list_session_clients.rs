//! `ListSessionClients`: lists the OAuth clients that have had a refresh token family bound to a
//! given session, or that `TouchSession` has added to the session.

use jeton_types::ids::{ClientId, SessionId, TenantId};
use jeton_types::reply::Page as CorePage;

use super::{decode_client, encode_page_token, parse_page_token};
use crate::answer::{Page, ReadOutcome, decode_page};
use crate::check::{self, Violation};
use crate::decode::{Consistency, page_size};
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::list_session_clients_response::Outcome;
use crate::query::{ClientPageQuery, Query};
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<Page<ClientId>>;

/// Builds the request for a page. `page_token` is empty for the first one.
#[must_use]
pub fn encode_request(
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

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ListSessionClientsRequest) -> Result<Query, Violation> {
    Ok(Query::SessionClients(ClientPageQuery {
        session: decode_field("session", request.session)?,
        after: parse_page_token(&request.page_token, ClientId::new)?,
        rows_max: page_size(request.page_size)?,
    }))
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(
    read: v1::ReadMark,
    page: CorePage<ClientId, ClientId>,
) -> v1::ListSessionClientsResponse {
    let page = v1::ClientPage {
        clients: page.rows.iter().map(|client| client.to_wire()).collect(),
        next_page_token: page.next.map(|id| encode_page_token(id.as_str())).unwrap_or_default(),
    };
    v1::ListSessionClientsResponse { read: Some(read), outcome: Some(Outcome::Page(page)) }
}

/// Decodes one page of the listing.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(
    response: v1::ListSessionClientsResponse,
) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Page(pb) => Ok(decode_page(pb.clients, pb.next_page_token, decode_client)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
