//! `ListFamilies`: lists the refresh token families (logins) that match a filter, page by page.
//!
//! A page token contains a digest of the query, and a cursor at the last scanned family. It needs
//! no protection, because a caller that is allowed to list families may start at any point.

use std::sync::Arc;

use jeton_types::ids::{FamilyId, Position, TenantId};
use jeton_types::read::{FamilyCursor, FamilyQuery, FamilyView};

use super::family;
use crate::answer::{Page, ReadOutcome, decode_page};
use crate::check::{self, Violation};
use crate::decode::{Consistency, page_size};
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::list_families_response::Outcome;
use crate::query::{FamilyPageQuery, Query};
use crate::{Failure, encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<Page<FamilyView>>;

/// Builds the request for a page. `page_token` is empty for the first one.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    query: &FamilyQuery,
    families_max: u32,
    page_token: &str,
    consistency: Consistency,
) -> v1::ListFamiliesRequest {
    v1::ListFamiliesRequest {
        tenant: tenant.to_wire(),
        filter: query.to_wire(),
        page_size: families_max,
        page_token: page_token.to_owned(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ListFamiliesRequest) -> Result<Query, Violation> {
    let tenant = check::tenant(&request.tenant)?;
    let query: FamilyQuery = decode_field("filter", request.filter)?;
    let families_max = page_size(request.page_size)?;

    let after = match request.page_token.as_str() {
        "" => None,
        text => Some(parse_page_token(text, &tenant, &query).ok_or_else(|| {
            let problem = "is not from this listing: send the last page's next_page_token, with \
                           the same tenant and filter";
            Violation::new("page_token", problem)
        })?),
    };
    Ok(Query::Families(FamilyPageQuery { query, after, families_max }))
}

/// Returns the page token that resumes the listing of `query` at the cursor `after`.
#[must_use]
pub fn encode_page_token(tenant: &TenantId, query: &FamilyQuery, after: FamilyCursor) -> String {
    let query_digest = query.digest(tenant);
    let created = after.created.0;
    format!("{query_digest:032x}{created:016x}{}", after.family)
}

fn parse_page_token(text: &str, tenant: &TenantId, query: &FamilyQuery) -> Option<FamilyCursor> {
    // The token has 80 hex digits: query digest (32), creation position (16) and family id (32).
    let is_lower_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
    if text.len() != 80 || !text.bytes().all(is_lower_hex) {
        return None;
    }

    let query_digest = u128::from_str_radix(&text[..32], 16).ok()?;
    let created = u64::from_str_radix(&text[32..48], 16).ok()?;
    let family = u128::from_str_radix(&text[48..], 16).ok()?;
    let cursor =
        FamilyCursor { created: Position(created), family: FamilyId(family.to_be_bytes()) };

    // A page token is only valid for the tenant and query that produced it.
    (query_digest == query.digest(tenant)).then_some(cursor)
}

/// Builds the response: families in the order of their creation, without payloads.
///
/// # Errors
/// Returns a [`Failure`] if the refusal that explains why a family is inactive (`dead`) can only be
/// sent as a gRPC error.
pub fn encode_response(
    read: v1::ReadMark,
    page: Page<FamilyView>,
) -> Result<v1::ListFamiliesResponse, Failure> {
    let page = v1::FamilyPage {
        families: page.rows.into_iter().map(family::encode).collect::<Result<_, _>>()?,
        next_page_token: page.next.unwrap_or_default(),
    };
    Ok(v1::ListFamiliesResponse { read: Some(read), outcome: Some(Outcome::Page(page)) })
}

/// Decodes one page of the listing.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ListFamiliesResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Page(pb) => Ok(decode_page(pb.families, pb.next_page_token, family::decode)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}

/// Returns the approximate size of an encoded family in bytes. Listings use the estimate to keep
/// each page below the message size limit.
#[must_use]
pub fn estimated_size(view: &FamilyView) -> usize {
    const ATTRIBUTE_OVERHEAD_BYTES: usize = 8;
    const OTHER_FIELDS_BYTES: usize = 256;

    let attributes_size = |pairs: &[(Arc<str>, Arc<str>)]| {
        pairs
            .iter()
            .map(|(name, value)| name.len() + value.len() + ATTRIBUTE_OVERHEAD_BYTES)
            .sum::<usize>()
    };
    let device_len = view.device.as_ref().map_or(0, |device| device.as_str().len());
    OTHER_FIELDS_BYTES
        + view.subject.as_str().len()
        + view.client.as_str().len()
        + device_len
        + attributes_size(&view.attributes)
}
