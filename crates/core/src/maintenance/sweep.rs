//! The sweep: garbage collection of rows that no reply depends on any more.
//!
//! Every reply evaluates retention by the machine's clock. The sweep only removes what has already
//! expired, so it changes no reply. The expiry index has exactly one entry for each row that can
//! expire. The entry is created with the row, and only the sweep moves it: rotations never write
//! one.
//!
//! A sweep is a normal entry of the log. It visits a limited number of rows in the order in which
//! they were due. It can be repeated: a crash leaves it either undone or done.

use bytes::Bytes;

use crate::command::Sweep;
use crate::context::Context;
use crate::context::clock::{self, Jump};
use crate::context::expiry::{self, VisitResult, schedule};
use crate::error::Outcome;
use crate::ids::{DurationMs, UnixMs};
use crate::maintenance::dispatch;
use crate::record::reclaim;
use crate::reply::Done;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::{limits, tenant};

/// Returns when the next row is due for a visit of the sweep.
///
/// # Errors
/// If the rows can't be read.
pub fn next_expiry_due(tables: &dyn ReadTables) -> RowsResult<Option<UnixMs>> {
    let (from, to) = keys::all(kind::EXPIRY);
    let first = tables.scan(&from, &to, 1)?;
    Ok(first.first().and_then(|(key, _)| keys::due_target(key)).map(|(due, _)| UnixMs(due)))
}

/// Decides what to do with a row that is due. A row that must outlast a clock jump is evaluated at
/// the time without that jump.
fn visit_row(
    ctx: &mut Context<'_>,
    key: &[u8],
    row: &Bytes,
    rows_max: u32,
) -> RowsResult<VisitResult> {
    let now = ctx.now;
    if clock::outlasts_jump(ctx.level, key)
        && let Some(without_jump) = clock::without_recent_jump(ctx.tables, now)?
        && !crate::signals::retention::names_erased_subject(ctx.tables, key, row)?
    {
        ctx.now = without_jump;
    }
    let delay = now.since(ctx.now);
    let result = dispatch::visit_due(ctx, key, row, rows_max);
    ctx.now = now;
    Ok(match result? {
        VisitResult::Later(due, changed) if delay > DurationMs(0) => VisitResult::Later(
            due.plus(delay).min(now.plus(clock::LATE_CORRECTION_WINDOW)),
            changed,
        ),
        other => other,
    })
}

/// Visits rows that are due, at most `rows_max`, until the budget is spent.
pub(crate) fn sweep(ctx: &mut Context<'_>, command: Sweep) -> Outcome {
    if Jump::last(ctx.tables)?.is_some_and(|jump| jump.is_doubted(ctx.now)) {
        return Ok(Done::Swept { visited: 0, reclaimed: 0, more: false });
    }
    let rows_max = command.rows_max.clamp(1, limits::SWEEP_ROWS_MAX);
    let from = keys::expiry_from(UnixMs(0));
    let to = keys::expiry_from(ctx.now.plus(DurationMs(1)));
    // Read one more than may be visited, to find out whether more rows are due.
    let mut due = ctx.tables.scan(&from, &to, rows_max as usize + 1)?;
    let mut more = due.len() > rows_max as usize;
    due.truncate(rows_max as usize);
    let mut visited = 0;
    let mut reclaimed = 0;
    for (entry, value) in &due {
        if visited >= rows_max || ctx.tables.is_spent() {
            more = true;
            break;
        }
        visited += 1;
        // An earlier visit may have removed this row and its entry: a cut removes all matching
        // records.
        if ctx.tables.get(entry)?.is_none() {
            continue;
        }
        let target = keys::expiry_target(entry);
        if let Some(target) = target
            && tenant::is_leftover(ctx, target)?
        {
            ctx.delete(entry, value);
            ctx.remove(target)?;
            reclaimed += 1;
            continue;
        }
        // A visit to a record, or to a cut on an index key, may read more rows than the one that is
        // due.
        if let Some(target) = target.filter(|key| matches!(key[0], kind::RECORD | kind::RECORD_CUT))
        {
            let visit = reclaim::visit(ctx, entry, target)?;
            visited += visit.scanned;
            reclaimed += visit.reclaimed;
            if visit.scanned > 0 && visited >= rows_max {
                more = true;
                break;
            }
            continue;
        }
        expiry::remove(ctx, entry, value)?;
        let Some(target) = target else { continue };
        let Some(row) = ctx.tables.get(target)? else { continue };
        match visit_row(ctx, target, &row, rows_max - visited)? {
            VisitResult::Remove => {
                ctx.delete(target, &row);
                reclaimed += 1;
            }
            VisitResult::Later(due, changed) => {
                assert!(due > ctx.now, "a sweep must not come back to the same row at once");
                if let Some(value) = changed {
                    ctx.put(target.to_vec(), Some(&row), value);
                }
                schedule(ctx, target, due)?;
            }
            VisitResult::Bulk { rows, next } => {
                visited += rows;
                reclaimed += rows;
                match next {
                    Some(due) => {
                        schedule(ctx, target, due)?;
                        more = true;
                    }
                    None => {
                        ctx.delete(target, &row);
                        reclaimed += 1;
                    }
                }
            }
        }
    }
    // The last visit may have left something for the next sweep.
    Ok(Done::Swept { visited, reclaimed, more: more || ctx.tables.is_spent() })
}
