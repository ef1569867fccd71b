//! Lists families by subject, client, subject and client, device, session or grant, filtered by
//! attributes.
//!
//! A listing reads an index in the order of creation, which never changes. So a family that matches
//! during the whole listing is returned exactly once, even if the listing takes many reads.
//! Families that ended longer than [`limits::RETENTION`] ago are not listed, whether or not the
//! sweep has removed them.

use bytes::Bytes;

use crate::error::Error;
use crate::ids::{FamilyId, TenantId, UnixMs, cutoff_keys};
#[cfg(doc)]
use crate::limits;
use crate::reply::Refusal;
use crate::revocation::liveness::Liveness;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{Tenant, TenantRows};

use super::index::{self, IndexedFamily};
use super::{FamilyRow, FamilyView, LoadedFamily};

pub use jeton_types::read::{FamilyCursor, FamilyQuery};

/// The most index pages that [`open_families`] reads: one page of results, and ten more to skip
/// ended families.
const OPEN_SCAN_PAGES_MAX: usize = 11;

/// Returns the key prefix of the most selective family index that can serve `query`. Returns `None`
/// if the query specifies no grant, subject, client, device or session.
fn most_selective_index(query: &FamilyQuery, tenant_id: &TenantId) -> Option<Vec<u8>> {
    if let Some(grant) = &query.grant {
        return Some(keys::family_index(tenant_id, keys::index::GRANT, &[grant.as_str()]));
    }
    let FamilyQuery { subject, client, device, session, .. } = query;
    let filter_ids =
        cutoff_keys(subject.as_ref(), client.as_ref(), device.as_ref(), session.as_ref());
    index::most_selective(tenant_id, filter_ids)
}

fn matches_query(query: &FamilyQuery, row: &FamilyRow) -> bool {
    let has_attribute = |pair| row.attributes.contains(pair);
    query.subject.as_ref().is_none_or(|subject| *subject == row.subject)
        && query.client.as_ref().is_none_or(|client| *client == row.client)
        && query.device.as_ref().is_none_or(|device| Some(device) == row.device.as_ref())
        && query.session.as_ref().is_none_or(|session| Some(session) == row.session.as_ref())
        && query.grant.as_ref().is_none_or(|grant| Some(grant) == row.links.grant.as_ref())
        && query.attributes.iter().all(has_attribute)
}

/// One page of a family listing.
#[derive(Debug, Clone, PartialEq)]
pub struct FamilySlice {
    /// The matching families, in the order of creation, without their payloads.
    pub families: Vec<FamilyView>,
    /// The cursor of the next page; `None` at the end of the listing.
    pub next: Option<FamilyCursor>,
}

/// Returns the ids of up to `limit` families that have not ended, and whether there may be more.
///
/// The families come from the most selective index for `query`. The search stops early after
/// skipping about ten times `limit` ended families, or when the work budget is exhausted.
pub(crate) fn open_families(
    rows: TenantRows<'_>,
    query: &FamilyQuery,
    limit: usize,
) -> RowsResult<(Vec<FamilyId>, bool)> {
    // Without an index nothing can be searched, so report that there may be more.
    let Some(index) = most_selective_index(query, rows.id()) else { return Ok((Vec::new(), true)) };

    let mut open_ids = Vec::new();
    let mut scan_cursor = None;
    for _ in 0..OPEN_SCAN_PAGES_MAX {
        let entries = index::scan(rows.tables, &index, scan_cursor, limit)?;
        let is_last_page = entries.len() < limit;
        scan_cursor = entries.last().copied();

        for IndexedFamily { family, .. } in entries {
            if rows.tables.is_spent() {
                return Ok((open_ids, true));
            }
            if super::is_open(rows, family)? {
                if open_ids.len() == limit {
                    return Ok((open_ids, true));
                }
                open_ids.push(family);
            }
        }

        if is_last_page {
            return Ok((open_ids, false));
        }
    }
    Ok((open_ids, true))
}

/// Returns the next page of matching families after `cursor`, in the order of creation. Reads up to
/// `rows_max` index entries and filters them, so a page may be short or empty. The listing is
/// complete only when `next` is `None`.
///
/// # Errors
/// [`Refusal::TenantUnknown`] if the tenant doesn't exist, [`Refusal::Invalid`] if the query names
/// no subject, client, device, session or grant, and [`Error::Failed`] if the rows can't be read.
pub fn families(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant_id: &TenantId,
    query: &FamilyQuery,
    cursor: Option<FamilyCursor>,
    rows_max: usize,
) -> Result<FamilySlice, Error> {
    let tenant = Tenant::require(tables, tenant_id)?;
    let problem = "name a subject, client, device, session or grant";
    let index = most_selective_index(query, tenant_id)
        .ok_or_else(|| Refusal::invalid("subject", problem))?;

    let after = cursor.map(|FamilyCursor { created, family }| IndexedFamily { created, family });
    let entries = index::scan(tables, &index, after, rows_max)?;
    let has_more = entries.len() == rows_max;
    let last = if has_more { entries.last() } else { None };
    let next_cursor =
        last.map(|&IndexedFamily { created, family }| FamilyCursor { created, family });

    let stops_at_budget = rows_max > 1;
    let rows = tenant.rows(tables, now);
    let Some(loaded_families) = load_page(rows, &entries, stops_at_budget)? else {
        // The budget doesn't cover the whole page. Start again with a page of one family, which
        // ignores the budget, so that the listing always makes progress.
        return families(tables, now, tenant_id, query, cursor, 1);
    };

    let mut views = Vec::new();
    for (IndexedFamily { created, family }, loaded) in entries.into_iter().zip(loaded_families) {
        let Some(mut loaded) = loaded else { continue };
        // Skip a newer family that has reused the id. That family has an index entry of its own.
        if loaded.row.created != created {
            continue;
        }

        let is_listed = match loaded.liveness(now) {
            Liveness::Gone => false,
            Liveness::Active => true,
            _ => query.include_dead,
        };
        if is_listed && matches_query(query, &loaded.row) {
            loaded.row.payload = Bytes::new();
            views.push(super::view(family, loaded, now));
        }
    }
    Ok(FamilySlice { families: views, next: next_cursor })
}

/// Loads the family of each index entry, if its row exists. Returns `None` instead of the page if
/// `stops_at_budget` is set and the work budget runs out.
fn load_page(
    rows: TenantRows<'_>,
    entries: &[IndexedFamily],
    stops_at_budget: bool,
) -> RowsResult<Option<Vec<Option<LoadedFamily>>>> {
    // Load the families in key order, which is faster than index order because rows with adjacent
    // keys are stored together.
    let mut load_order: Vec<usize> = (0..entries.len()).collect();
    load_order.sort_unstable_by_key(|entry_index| entries[*entry_index].family);

    let mut loaded_families: Vec<_> = entries.iter().map(|_| None).collect();
    for entry_index in load_order {
        if stops_at_budget && rows.tables.is_spent() {
            return Ok(None);
        }
        loaded_families[entry_index] = super::load(rows, entries[entry_index].family)?;
    }
    Ok(Some(loaded_families))
}

#[cfg(test)]
mod tests {
    use super::FamilyQuery;
    use crate::codec::encode;
    use crate::ids::{DeviceId, GrantId, SubjectId, TenantId};
    use crate::tables::digest::bytes_digest;

    /// Releases up to 0.3.0 use the codec to compute the query digest in page tokens. The digest
    /// must not change, so that their page tokens stay valid.
    #[test]
    fn query_digest_matches_earlier_releases() {
        let tenant = TenantId::new("shop").unwrap();
        let grant = GrantId::new("grant").unwrap();
        // Test both sides of 251 and 65,536, where an encoded length starts to need more bytes.
        for length in [0, 250, 251, 65_535, 65_536] {
            let mut query = FamilyQuery {
                subject: Some(SubjectId::new("alice").unwrap()),
                device: Some(DeviceId::new("phone").unwrap()),
                attributes: vec![("region".into(), "x".repeat(length).into())],
                include_dead: length == 0,
                ..FamilyQuery::default()
            };
            assert_eq!(query.digest(&tenant), bytes_digest(&encode(&(&tenant, &query))));

            query.grant = Some(grant.clone());
            assert_eq!(query.digest(&tenant), bytes_digest(&encode(&(&tenant, &query, &grant))));
        }
    }
}
