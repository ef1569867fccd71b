//! Called by the sweep for records that are no longer needed, and for cuts whose records still have
//! rows.

use super::delete::{RecordCut, tombstone};
use super::{RecordPath, RecordRow};
use crate::codec::{FORMAT, decode_row, encode};
use crate::context::Context;
use crate::ids::DurationMs;
use crate::limits;
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;

/// Row counts from one sweep visit to a record or cut.
#[derive(Default)]
pub(crate) struct Visit {
    /// Number of records that were read, without the visited row itself.
    pub(crate) scanned: u32,
    /// Number of rows that were removed.
    pub(crate) reclaimed: u32,
}

/// Visits the row `target`, whose expiry index entry `entry` is due.
pub(crate) fn visit(ctx: &mut Context<'_>, entry: &[u8], target: &[u8]) -> RowsResult<Visit> {
    match target[0] {
        kind::RECORD => reclaim_record(ctx, entry, target),
        _ => sweep_cut(ctx, entry, target),
    }
}

/// Removes a record whose entry in the expiry index is due. Each record has exactly one such entry.
fn reclaim_record(ctx: &mut Context<'_>, entry: &[u8], target: &[u8]) -> RowsResult<Visit> {
    let (id, kind, key) = keys::record::parse_record(target).expect("only records are due as such");
    let bytes = ctx.tables.get(target)?;
    let row: Option<RecordRow> = bytes.as_deref().map(decode_row).transpose()?;
    let expected_entry =
        row.as_ref().and_then(RecordRow::reclaimable_at).map(|due| keys::expiry(due, target));
    let is_expected = expected_entry.as_deref() == Some(entry);
    let (Some(bytes), Some(row), true) = (bytes, row, is_expected) else {
        // An older release moved this entry when it set the clock back. That release would halt
        // here.
        ctx.remove(entry)?;
        expected_entry.map_or(Ok(()), |expected_entry| ctx.write(expected_entry, &()))?;
        return Ok(Visit::default());
    };
    let path = RecordPath { id: &id, kind: &kind, key: &key };
    super::write(ctx, path, Some((&bytes, &row)), None)?;
    Ok(Visit { scanned: 0, reclaimed: 1 })
}

/// Removes some of the records of a cut. After the last one, removes the cut itself.
fn sweep_cut(ctx: &mut Context<'_>, entry: &[u8], target: &[u8]) -> RowsResult<Visit> {
    let mark = ctx.tables.get(entry)?;
    if let Some(mark) = &mark {
        ctx.delete(entry, mark);
    }
    let (Some((id, kind, index)), Some(bytes)) =
        (keys::record::parse_record(target), ctx.tables.get(target)?)
    else {
        unreachable!("an entry of the expiry index without its cut");
    };
    let mut cut: RecordCut = decode_row(&bytes)?;
    let (mut from, to) = keys::range(keys::record::index_prefix(&id, &kind, &index));
    if let Some(swept) = &cut.swept {
        from = keys::successor(&keys::record::index_entry(&id, &kind, &index, swept));
    }
    let mut visit = Visit::default();
    let entries = ctx.tables.scan(&from, &to, limits::CUT_ROWS_MAX as usize)?;
    let mut has_more = entries.len() == limits::CUT_ROWS_MAX as usize;
    for (entry, _) in &entries {
        if visit.scanned > 0 && ctx.tables.is_spent() {
            has_more = true;
            break;
        }
        visit.scanned += 1;
        let Some(key) = keys::record::indexed_key(entry) else { continue };
        cut.swept = Some(key);
        let Some(bytes) = ctx.tables.get(&keys::record(&id, &kind, &key))? else {
            continue;
        };
        let row: RecordRow = decode_row(&bytes)?;
        if row.index.iter().any(|known| known.digest == index && known.since < cut.position) {
            let path = RecordPath { id: &id, kind: &kind, key: &key };
            let remaining = tombstone(&row);
            visit.reclaimed += u32::from(remaining.is_none());
            super::write(ctx, path, Some((&bytes, &row)), remaining.as_ref())?;
        }
    }
    if !has_more {
        ctx.delete(target, &bytes);
        visit.reclaimed += 1;
    } else {
        ctx.put(target.to_vec(), Some(&bytes), encode(&cut));
        let next = ctx.now.plus(DurationMs(1));
        ctx.put(keys::expiry(next, target), None, vec![FORMAT]);
    }
    Ok(visit)
}
