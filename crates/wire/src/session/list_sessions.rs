//! `ListSessions`: lists a subject's sessions.

use jeton_types::ids::{SessionId, SubjectId, TenantId};
use jeton_types::reply::{Page as CorePage, SessionView};

use super::{encode_page_token, parse_page_token, view};
use crate::answer::{Page, ReadOutcome, decode_page};
use crate::check::{self, Violation};
use crate::decode::{Consistency, page_size};
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::list_sessions_response::Outcome;
use crate::query::{Query, SessionPageQuery};
use crate::{Failure, encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<Page<SessionView>>;

/// Builds the request for a page. `page_token` is empty for the first one.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    subject: &SubjectId,
    include_ended: bool,
    rows_max: u32,
    page_token: &str,
    consistency: Consistency,
) -> v1::ListSessionsRequest {
    v1::ListSessionsRequest {
        tenant: tenant.to_wire(),
        subject: subject.to_wire(),
        include_ended,
        page_size: rows_max,
        page_token: page_token.to_owned(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ListSessionsRequest) -> Result<Query, Violation> {
    Ok(Query::Sessions(SessionPageQuery {
        subject: decode_field("subject", request.subject)?,
        ended: request.include_ended,
        after: parse_page_token(&request.page_token, SessionId::new)?,
        rows_max: page_size(request.page_size)?,
    }))
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
///
/// # Errors
/// Returns a [`Failure`] if the refusal that explains why a session is inactive (`dead`) can only
/// be sent as a gRPC error.
pub fn encode_response(
    read: v1::ReadMark,
    page: CorePage<SessionView, SessionId>,
) -> Result<v1::ListSessionsResponse, Failure> {
    let page = v1::SessionPage {
        sessions: page.rows.into_iter().map(view::encode).collect::<Result<_, _>>()?,
        next_page_token: page.next.map(|id| encode_page_token(id.as_str())).unwrap_or_default(),
    };
    Ok(v1::ListSessionsResponse { read: Some(read), outcome: Some(Outcome::Page(page)) })
}

/// Decodes one page of the listing.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ListSessionsResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Page(pb) => Ok(decode_page(pb.sessions, pb.next_page_token, view::decode)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
