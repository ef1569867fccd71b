//! The sweep: garbage collection of expired rows.
//!
//! Commands and reads check expiry and retention against the machine's clock themselves. The sweep
//! removes only data that they already ignore, so its timing changes no reply. The expiry index has
//! exactly one entry for each row that can expire. The entry is created with the row, and only the
//! sweep reschedules it, so rotations never write to that index.
//!
//! A sweep is an ordinary command in the log. It visits a limited number of rows, in the order of
//! their due times. It is atomic, and safe to repeat after a crash.
//!
//! In this file, an `entry` is a key of the expiry index, and its `target` is the key of the row
//! that is due. The sweep in `revocation/sweep.rs` is a separate task, which marks revoked rows.

use bytes::Bytes;

use crate::command::Sweep;
use crate::context::Context;
use crate::context::clock::{self, ClockJump};
use crate::context::expiry::{self, SweepAction, schedule};
use crate::error::ApplyResult;
use crate::ids::{DurationMs, UnixMs};
use crate::maintenance::dispatch;
use crate::record::reclaim;
use crate::reply::Success;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::{limits, tenant};

/// Returns when the next row is due for a visit of the sweep.
///
/// # Errors
/// If the rows can't be read.
pub fn next_expiry_due(tables: &dyn ReadTables) -> RowsResult<Option<UnixMs>> {
    let (start_key, end_key) = keys::all(kind::EXPIRY);
    let first = tables.scan(&start_key, &end_key, 1)?;
    Ok(first.first().and_then(|(key, _)| keys::due_target(key)).map(|(due, _)| UnixMs(due)))
}

/// Decides whether the sweep removes a due row or visits it again later. Some rows record that a
/// token is revoked, or that a one-time proof was used. They stay until they have expired on the
/// hosts' clocks, too, and as if a recent clock jump had not happened, which may still be undone.
fn visit_row(
    ctx: &mut Context<'_>,
    key: &[u8],
    row: &Bytes,
    rows_max: u32,
) -> RowsResult<SweepAction> {
    // The handlers read `ctx.now`, so set it back for the duration of the visit. Rows that name an
    // erased subject are not kept longer.
    let now = ctx.now;
    if clock::must_outlast_jump(ctx.level, key) {
        let time_without_jump = clock::without_recent_jump(ctx.tables, now)?;
        let earliest = ctx.caller_clock()?.earliest();
        if (time_without_jump.is_some() || earliest < now)
            && !crate::signals::retention::names_erased_subject(ctx.tables, key, row)?
        {
            ctx.now = time_without_jump.unwrap_or(now).min(earliest);
        }
    }

    let offset = now.since(ctx.now);
    let result = dispatch::visit_due(ctx, key, row, rows_max);
    ctx.now = now;

    // If the row was evaluated at an earlier time, add that offset to the time of its next visit.
    Ok(match result? {
        SweepAction::Reschedule(due, new_value) if offset > DurationMs(0) => {
            SweepAction::Reschedule(
                due.plus(offset).min(now.plus(clock::LATE_CORRECTION_WINDOW)),
                new_value,
            )
        }
        other => other,
    })
}

/// Applies `Sweep`: visits due rows until it reaches `rows_max` or the command's work budget is
/// exhausted.
pub(crate) fn sweep(ctx: &mut Context<'_>, command: Sweep) -> ApplyResult {
    // Remove nothing shortly after a clock jump, which may have expired rows by mistake.
    if ClockJump::last(ctx.tables)?.is_some_and(|jump| jump.is_doubted(ctx.now)) {
        return Ok(Success::Swept { visited: 0, reclaimed: 0, more: false });
    }

    let rows_max = command.rows_max.clamp(1, limits::SWEEP_ROWS_MAX);
    let start_key = keys::expiry_from(UnixMs(0));
    let end_key = keys::expiry_from(ctx.now.plus(DurationMs(1)));
    // Read one extra entry to detect whether more rows are due than this command may visit.
    let mut due_entries = ctx.tables.scan(&start_key, &end_key, rows_max as usize + 1)?;
    let has_more = due_entries.len() > rows_max as usize;
    due_entries.truncate(rows_max as usize);

    let mut totals = SweepTotals { visited: 0, reclaimed: 0, has_more };
    for (entry, value) in &due_entries {
        if totals.visited >= rows_max || ctx.tables.is_spent() {
            totals.has_more = true;
            break;
        }
        totals.visited += 1;

        sweep_entry(ctx, entry, value, rows_max, &mut totals)?;
    }

    // If the work budget is exhausted, the last visit may have stopped early, so request another
    // sweep.
    Ok(Success::Swept {
        visited: totals.visited,
        reclaimed: totals.reclaimed,
        more: totals.has_more || ctx.tables.is_spent(),
    })
}

/// What one `Sweep` command has done so far.
struct SweepTotals {
    visited: u32,
    reclaimed: u32,
    /// Whether due rows remain for the next command.
    has_more: bool,
}

/// Processes one due entry of the expiry index. The entry's key names its *target*, the due row.
fn sweep_entry(
    ctx: &mut Context<'_>,
    entry: &Bytes,
    value: &Bytes,
    rows_max: u32,
    totals: &mut SweepTotals,
) -> RowsResult<()> {
    // Skip an index entry that this sweep has already removed. That can happen because processing a
    // bulk deletion (`RecordCut`) removes many records, together with their entries.
    if ctx.tables.get(entry)?.is_none() {
        return Ok(());
    }

    // The rows of a deleted tenant are removed without being evaluated.
    let target = keys::expiry_target(entry);
    if let Some(target) = target
        && tenant::is_leftover(ctx, target)?
    {
        ctx.delete(entry, value);
        ctx.remove(target)?;
        totals.reclaimed += 1;
        return Ok(());
    }

    // Records and bulk deletions of records have their own handler. It may read further rows, which
    // count towards `rows_max`.
    if let Some(target) = target.filter(|key| matches!(key[0], kind::RECORD | kind::RECORD_CUT)) {
        let sweep_counts = reclaim::visit(ctx, entry, target)?;
        totals.visited += sweep_counts.scanned_rows;
        totals.reclaimed += sweep_counts.reclaimed_rows;
        if sweep_counts.scanned_rows > 0 && totals.visited >= rows_max {
            totals.has_more = true;
        }
        return Ok(());
    }

    // Remove the entry before the visit. If the row stays, it gets a new entry.
    expiry::remove(ctx, entry, value)?;
    let Some(target) = target else { return Ok(()) };
    sweep_row(ctx, target, rows_max, totals)
}

/// Removes the due row under the key `target`, or schedules its next visit.
fn sweep_row(
    ctx: &mut Context<'_>,
    target: &[u8],
    rows_max: u32,
    totals: &mut SweepTotals,
) -> RowsResult<()> {
    let Some(row) = ctx.tables.get(target)? else { return Ok(()) };
    match visit_row(ctx, target, &row, rows_max - totals.visited)? {
        SweepAction::Remove => {
            ctx.delete(target, &row);
            totals.reclaimed += 1;
        }
        SweepAction::Reschedule(due, new_value) => {
            assert!(due > ctx.now, "the next visit must be in the future");
            if let Some(value) = new_value {
                ctx.put(target.to_vec(), Some(&row), value);
            }
            schedule(ctx, target, due)?;
        }
        SweepAction::BulkStep { rows, next } => {
            totals.visited += rows;
            totals.reclaimed += rows;
            match next {
                Some(due) => {
                    schedule(ctx, target, due)?;
                    totals.has_more = true;
                }
                None => {
                    ctx.delete(target, &row);
                    totals.reclaimed += 1;
                }
            }
        }
    }
    Ok(())
}
