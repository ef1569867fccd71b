//! `FindRecords`: lists the records that are indexed under a given index key, page by page.

use jeton_types::ids::{KeyDigest, RecordKind, TenantId};
use jeton_types::reply::{RecordPage, RecordView};
use jeton_types::text::hex;

use super::view;
use crate::answer::{Page, ReadOutcome, decode_page};
use crate::check::{self, Violation};
use crate::decode::{Consistency, page_size};
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::find_records_response::Outcome;
use crate::query::{Query, RecordPageQuery};
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<Page<RecordView>>;

/// Builds the request for a page. `page_token` is empty for the first one.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    kind: &RecordKind,
    index: &KeyDigest,
    records_max: u32,
    page_token: &str,
    include_suspended: bool,
    consistency: Consistency,
) -> v1::FindRecordsRequest {
    v1::FindRecordsRequest {
        tenant: tenant.to_wire(),
        kind: kind.to_wire(),
        index_key: index.to_wire(),
        include_suspended,
        page_size: records_max,
        page_token: page_token.to_owned(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::FindRecordsRequest) -> Result<Query, Violation> {
    let records_max = page_size(request.page_size)?;
    let after = match request.page_token.as_str() {
        "" => None,
        text => Some(hex::decode_array(text).map(KeyDigest).ok_or_else(|| {
            Violation::new("page_token", "is invalid: send the last page's next_page_token")
        })?),
    };

    let kind = decode_field("kind", request.kind)?;
    let index = decode_field("index_key", request.index_key)?;
    let include_suspended = request.include_suspended;
    Ok(Query::Records(RecordPageQuery { kind, index, after, records_max, include_suspended }))
}

/// Returns the page token that resumes a listing after the record with this key.
#[must_use]
pub fn encode_page_token(after: &KeyDigest) -> String {
    hex::encode(&after.0)
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(read: v1::ReadMark, page: RecordPage) -> v1::FindRecordsResponse {
    let page = v1::RecordPage {
        records: page.records.iter().map(ProtoConvert::to_wire).collect(),
        next_page_token: page.next.as_ref().map(encode_page_token).unwrap_or_default(),
    };
    v1::FindRecordsResponse { read: Some(read), outcome: Some(Outcome::Page(page)) }
}

/// Decodes one page of records, ordered by key.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::FindRecordsResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Page(pb) => Ok(decode_page(pb.records, pb.next_page_token, view::decode)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
