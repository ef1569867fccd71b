//! Queries for records: by key, the newest with an index key, or a page of those with an index key.
//!
//! An *index key* is an additional key, which many records may share. [`crate::read`] calls these
//! functions for the API's reads. A query stops once its work budget is exhausted.

use super::RecordRow;
use crate::error::Error;
use crate::ids::{KeyDigest, RecordKind, UnixMs};
use crate::limits;
use crate::reply::{RecordPage, RecordView, Refusal};
use crate::rows::keys;
use crate::tables::{PagedScan, RowsResult};
use crate::tenant::TenantRows;

/// A function that loads one record for a lookup by index key, or returns `None` to omit the
/// record. It is either [`get`] or [`get_deletable`].
type RecordReader = fn(TenantRows<'_>, &RecordKind, &KeyDigest) -> RowsResult<Option<RecordView>>;

fn build_view(kind: &RecordKind, key: &KeyDigest, row: &RecordRow, now: UnixMs) -> RecordView {
    RecordView {
        kind: kind.clone(),
        key: *key,
        value: row.value.clone(),
        version: row.version,
        created: row.created,
        created_at: row.created_at,
        origin: row.origin,
        expires_at: row.expires_at,
        expired: row.is_expired(now),
        consumed_at: row.consumed_at,
        index: row.index.iter().map(|index| index.digest).collect(),
        roots: row.roots.clone(),
        family: row.family,
        idle: row.idle,
        to_renew: row.needs_renewal(now),
    }
}

/// Returns the record under `key`, or `None` if it is missing or not visible to reads.
pub(crate) fn get(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    key: &KeyDigest,
) -> RowsResult<Option<RecordView>> {
    let Some(loaded) = super::load(rows, kind, key)? else { return Ok(None) };
    Ok(loaded.visible_row(rows.now).map(|row| build_view(kind, key, row, rows.now)))
}

/// Returns the record under `key` if it can be deleted, even if it is suspended.
pub(crate) fn get_deletable(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    key: &KeyDigest,
) -> RowsResult<Option<RecordView>> {
    let Some(loaded) = super::load(rows, kind, key)? else { return Ok(None) };
    Ok(loaded.existing_row(rows.now).map(|row| build_view(kind, key, row, rows.now)))
}

/// Returns the most recently created record with the index key `index`, among the records that
/// `read_record` returns. Refuses the read if too many records have the index key.
pub(crate) fn newest(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    index: &KeyDigest,
    read_record: RecordReader,
) -> Result<Option<RecordView>, Error> {
    let (from, to) = keys::range(keys::record::index_prefix(rows.id(), kind, index));
    let records_max = limits::NEWEST_RECORDS_MAX;
    let entries = rows.tables.scan(&from, &to, records_max + 1)?;
    if entries.len() > records_max {
        return Err(Refusal::limit("NEWEST_RECORDS_MAX", records_max).into());
    }

    let mut newest: Option<RecordView> = None;
    for key in entries.iter().filter_map(|(entry, _)| keys::record::indexed_key(entry)) {
        if let Some(record) = read_record(rows, kind, &key)?
            && newest.as_ref().is_none_or(|newest| newest.created < record.created)
        {
            newest = Some(record);
        }
        if rows.tables.is_spent() {
            return Err(Refusal::too_costly().into());
        }
    }

    Ok(newest)
}

/// Returns up to `rows_max` records that have the index key `index`, starting after the record key
/// `after`. A page may be short or empty although another page follows, because index entries can
/// refer to records that are no longer visible.
pub(crate) fn page(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    index: &KeyDigest,
    after: Option<&KeyDigest>,
    rows_max: usize,
    read_record: RecordReader,
) -> RowsResult<RecordPage> {
    let (mut from, to) = keys::range(keys::record::index_prefix(rows.id(), kind, index));
    if let Some(after) = after {
        from = keys::successor(&keys::record::index_entry(rows.id(), kind, index, after));
    }

    let mut page = RecordPage::default();
    let mut value_bytes = 0;
    let mut scanned_count = 0;
    let mut index_scan = PagedScan::new((from, to), rows_max.clamp(1, limits::FIND_ROWS_MAX));
    while let Some(entries) = index_scan.next(rows.tables)? {
        for (entry, _) in &entries {
            let Some(key) = keys::record::indexed_key(entry) else { continue };
            scanned_count += 1;
            if let Some(record) = read_record(rows, kind, &key)? {
                value_bytes += record.value.len();
                // The cursor has not passed this record yet, so the next page begins with it.
                if value_bytes > limits::PAGE_BYTES_MAX && !page.records.is_empty() {
                    return Ok(page);
                }
                page.records.push(record);
            }

            page.next = Some(key);
            let is_full = page.records.len() >= rows_max || scanned_count >= limits::FIND_ROWS_MAX;
            // An exhausted work budget also ends the page.
            if is_full || rows.tables.is_spent() {
                return Ok(page);
            }
        }
    }

    Ok(RecordPage { next: None, ..page })
}
