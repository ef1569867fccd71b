//! The sweep's work on records. It removes records whose retention has passed, and the records that
//! a cut has deleted. A cut ([`RecordCut`]) is the bulk deletion of all records with an index key.

use super::delete::{RecordCut, tombstone};
use super::{RecordPath, RecordRow};
use crate::codec::{FORMAT, decode_row, encode};
use crate::context::Context;
use crate::ids::{DurationMs, KeyDigest};
use crate::limits;
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;

/// The number of rows that the sweep read and removed for one record or one bulk deletion.
#[derive(Default)]
pub(crate) struct SweepCounts {
    /// The number of records that were read on behalf of a bulk deletion. The row that was due in
    /// the sweep is not counted.
    pub(crate) scanned_rows: u32,
    /// Number of rows that were removed.
    pub(crate) reclaimed_rows: u32,
}

/// Sweeps the record or bulk deletion under `row_key`. `expiry_entry` is the key of the row's entry
/// in the expiry index, which has become due.
pub(crate) fn visit(
    ctx: &mut Context<'_>,
    expiry_entry: &[u8],
    row_key: &[u8],
) -> RowsResult<SweepCounts> {
    match row_key[0] {
        kind::RECORD => reclaim_record(ctx, expiry_entry, row_key),
        _ => sweep_cut(ctx, expiry_entry, row_key),
    }
}

/// Removes a record whose entry in the expiry index is due. Each record has exactly one such entry.
fn reclaim_record(
    ctx: &mut Context<'_>,
    expiry_entry: &[u8],
    row_key: &[u8],
) -> RowsResult<SweepCounts> {
    let (tenant_id, kind, key) =
        keys::record::parse_record(row_key).expect("the key is a record's row key");
    let Some(bytes) = ctx.tables.get(row_key)? else {
        ctx.remove(expiry_entry)?;
        return Ok(SweepCounts::default());
    };
    let row: RecordRow = decode_row(&bytes)?;

    let expected_entry = row.reclaimable_at().map(|due| keys::expiry(due, row_key));
    if expected_entry.as_deref() != Some(expiry_entry) {
        // The entry in the expiry index doesn't match the record's row, because an older release
        // moved the entry when the clock was set back. Older releases halt on this mismatch; this
        // release repairs the index.
        ctx.remove(expiry_entry)?;
        if let Some(expected_entry) = expected_entry {
            ctx.write(expected_entry, &())?;
        }
        return Ok(SweepCounts::default());
    }

    let path = RecordPath { id: &tenant_id, kind: &kind, key: &key };
    let new_row = None;
    super::write(ctx, path, Some((&bytes, &row)), new_row)?;
    Ok(SweepCounts { scanned_rows: 0, reclaimed_rows: 1 })
}

/// Removes one batch of the records that a bulk deletion covers. Schedules another visit if records
/// remain, and otherwise removes the deletion's own row.
fn sweep_cut(
    ctx: &mut Context<'_>,
    expiry_entry: &[u8],
    row_key: &[u8],
) -> RowsResult<SweepCounts> {
    let entry_value = ctx.tables.get(expiry_entry)?;
    if let Some(entry_value) = &entry_value {
        ctx.delete(expiry_entry, entry_value);
    }

    let bytes = ctx.tables.get(row_key)?.expect("a bulk deletion in the expiry index has a row");
    let (tenant_id, kind, index) =
        keys::record::parse_record(row_key).expect("the key is a bulk deletion's row key");
    let mut bulk_deletion: RecordCut = decode_row(&bytes)?;

    // Continue after the last record that an earlier visit processed.
    let (mut from, to) = keys::range(keys::record::index_prefix(&tenant_id, &kind, &index));
    if let Some(last_swept_key) = &bulk_deletion.swept {
        from =
            keys::successor(&keys::record::index_entry(&tenant_id, &kind, &index, last_swept_key));
    }

    let mut sweep_counts = SweepCounts::default();
    let entries = ctx.tables.scan(&from, &to, limits::CUT_ROWS_MAX as usize)?;
    let mut has_more = entries.len() == limits::CUT_ROWS_MAX as usize;
    for (index_entry, _) in &entries {
        // Stop when the work budget is exhausted, but process at least one record, so that the
        // sweep always makes progress.
        if sweep_counts.scanned_rows > 0 && ctx.tables.is_spent() {
            has_more = true;
            break;
        }

        sweep_counts.scanned_rows += 1;
        let Some(key) = keys::record::indexed_key(index_entry) else { continue };
        bulk_deletion.swept = Some(key);
        let Some(bytes) = ctx.tables.get(&keys::record(&tenant_id, &kind, &key))? else {
            continue;
        };
        let row: RecordRow = decode_row(&bytes)?;

        if is_covered(&row, index, &bulk_deletion) {
            let path = RecordPath { id: &tenant_id, kind: &kind, key: &key };
            // A consumed record leaves a tombstone. Any other record is removed entirely.
            let tombstone_row = tombstone(&row);
            sweep_counts.reclaimed_rows += u32::from(tombstone_row.is_none());
            super::write(ctx, path, Some((&bytes, &row)), tombstone_row.as_ref())?;
        }
    }

    if !has_more {
        ctx.delete(row_key, &bytes);
        sweep_counts.reclaimed_rows += 1;
    } else {
        ctx.put(row_key.to_vec(), Some(&bytes), encode(&bulk_deletion));
        let next_visit_at = ctx.now.plus(DurationMs(1));
        // An index entry has no content apart from the format byte.
        ctx.put(keys::expiry(next_visit_at, row_key), None, vec![FORMAT]);
    }
    Ok(sweep_counts)
}

/// Returns whether a record already had the index key `index` before the bulk deletion. A record
/// that got the key later is not deleted.
fn is_covered(row: &RecordRow, index: KeyDigest, bulk_deletion: &RecordCut) -> bool {
    row.index.iter().any(|key| key.digest == index && key.since < bulk_deletion.position)
}
