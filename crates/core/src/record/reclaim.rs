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
    pub(crate) looked: u32,
    /// Number of rows that were removed.
    pub(crate) reclaimed: u32,
}

/// Visits the row `target`, whose expiry index entry `entry` is due.
pub(crate) fn visit(ctx: &mut Context<'_>, entry: &[u8], target: &[u8]) -> RowsResult<Visit> {
    match target[0] {
        kind::RECORD => forget(ctx, entry, target),
        _ => sweep_cut(ctx, entry, target),
    }
}

/// Removes a record whose entry in the expiry index is due. Each record has exactly one such entry.
fn forget(ctx: &mut Context<'_>, entry: &[u8], target: &[u8]) -> RowsResult<Visit> {
    let (id, kind, key) = keys::record::record_of(target).expect("only records are due as such");
    let bytes = ctx.tables.get(target)?;
    let row: Option<RecordRow> = bytes.as_deref().map(decode_row).transpose()?;
    let own = row.as_ref().and_then(RecordRow::forgotten_at).map(|due| keys::expiry(due, target));
    let is_own = own.as_deref() == Some(entry);
    let (Some(bytes), Some(row), true) = (bytes, row, is_own) else {
        // An older release moved this entry when it set the clock back. That release would halt
        // here.
        ctx.remove(entry)?;
        own.map_or(Ok(()), |own| ctx.write(own, &()))?;
        return Ok(Visit::default());
    };
    let place = RecordPath { id: &id, kind: &kind, key: &key };
    super::write(ctx, place, Some((&bytes, &row)), None)?;
    Ok(Visit { looked: 0, reclaimed: 1 })
}

/// Removes some of the records of a cut. After the last one, removes the cut itself.
fn sweep_cut(ctx: &mut Context<'_>, entry: &[u8], target: &[u8]) -> RowsResult<Visit> {
    let mark = ctx.tables.get(entry)?;
    if let Some(mark) = &mark {
        ctx.delete(entry, mark);
    }
    let (Some((id, kind, index)), Some(bytes)) =
        (keys::record::record_of(target), ctx.tables.get(target)?)
    else {
        unreachable!("an entry of the expiry index without its cut");
    };
    let mut cut: RecordCut = decode_row(&bytes)?;
    let (mut from, to) = keys::range(keys::record::index_of(&id, &kind, &index));
    if let Some(swept) = &cut.swept {
        from = keys::behind(&keys::record::indexed(&id, &kind, &index, swept));
    }
    let mut visit = Visit::default();
    let entries = ctx.tables.scan(&from, &to, limits::CUT_ROWS_MAX as usize)?;
    let mut more = entries.len() == limits::CUT_ROWS_MAX as usize;
    for (entry, _) in &entries {
        if visit.looked > 0 && ctx.tables.is_spent() {
            more = true;
            break;
        }
        visit.looked += 1;
        let Some(key) = keys::record::indexed_key(entry) else { continue };
        cut.swept = Some(key);
        let Some(bytes) = ctx.tables.get(&keys::record(&id, &kind, &key))? else {
            continue;
        };
        let row: RecordRow = decode_row(&bytes)?;
        if row.index.iter().any(|known| known.digest == index && known.since < cut.position) {
            let place = RecordPath { id: &id, kind: &kind, key: &key };
            let left = tombstone(&row);
            visit.reclaimed += u32::from(left.is_none());
            super::write(ctx, place, Some((&bytes, &row)), left.as_ref())?;
        }
    }
    if !more {
        ctx.delete(target, &bytes);
        visit.reclaimed += 1;
    } else {
        ctx.put(target.to_vec(), Some(&bytes), encode(&cut));
        let next = ctx.now.plus(DurationMs(1));
        ctx.put(keys::expiry(next, target), None, vec![FORMAT]);
    }
    Ok(visit)
}
