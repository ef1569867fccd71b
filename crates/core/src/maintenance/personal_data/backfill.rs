//! Adds the rows from before [`Level::OF_SUBJECT_INDEX`] to the [index by
//! subject](crate::context::subject_index).
//!
//! The command that raises the cluster's feature level runs the first step, which is enough for a
//! new cluster. If rows remain, it stores a cursor in a progress row, and the sweep (the periodic
//! garbage collection) runs further steps. Erasures also run steps, because they need the complete
//! index. The last step removes the progress row.
//!
//! Each step is one command, which updates the index and the cursor atomically. Rows may safely
//! change between steps: writes keep the entries of rows before the cursor up to date, and rows
//! after the cursor will still be visited.
//!
//! The index lists a row under *name digests*: hashes of the subjects, sessions or families that
//! the row belongs to.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::rows::indexed_names;
use super::step::{RowCursor, StepBudget};
use crate::codec::{FORMAT, decode_row, encode};
use crate::context::Context;
use crate::context::expiry::{self, SweepAction};
use crate::context::level::{self, Level};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::{family, limits};

/// The row kinds that the index by subject covers, in key order.
const INDEXED_KINDS: [u8; 7] = [
    kind::FAMILY,
    kind::EXPIRY,
    kind::RECORD,
    kind::FEED,
    kind::REVOCATION,
    kind::TRACKED,
    kind::REDIS_KEY,
];

/// The progress of adding the rows of older releases to the index by subject.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Backfill {
    /// The key of the last row that was visited.
    after: Bytes,
}

/// Returns whether the index by subject is complete, including the rows that were written before
/// the index existed.
pub(crate) fn is_complete(tables: &dyn ReadTables) -> RowsResult<bool> {
    let has_index = level::in_force(tables)? >= Level::OF_SUBJECT_INDEX;
    Ok(has_index && tables.get(&keys::subject::backfill())?.is_none())
}

/// Starts the backfill if the level has just risen from `old_level` to [`Level::OF_SUBJECT_INDEX`]
/// or higher.
pub(crate) fn begin(ctx: &mut Context<'_>, old_level: Level) -> RowsResult<()> {
    let is_index_new = old_level < Level::OF_SUBJECT_INDEX && ctx.level >= Level::OF_SUBJECT_INDEX;
    if !is_index_new {
        return Ok(());
    }

    let progress = run_step(ctx, Backfill::default(), limits::SWEEP_ROWS_MAX)?;
    if let Some(progress) = progress {
        // `expiry::put` also schedules the sweep's visit to a new row. The row is due at once, so
        // the sweep calls `visit`, which runs the next step.
        let old_value = None;
        let due = ctx.now;
        expiry::put(ctx, keys::subject::backfill().to_vec(), old_value, &progress, due)?;
    }
    Ok(())
}

/// Runs another step if the backfill is unfinished. Returns whether it did.
pub(super) fn resume(ctx: &mut Context<'_>, rows_max: u32) -> RowsResult<bool> {
    let key = keys::subject::backfill();
    let Some(old) = ctx.tables.get(&key)? else { return Ok(false) };
    let step_result = visit(ctx, &key, rows_max)?;
    let has_finished = matches!(step_result, SweepAction::BulkStep { next: None, .. });
    if has_finished {
        // The index is complete, so delete the row that tracked the progress. Its entry in the
        // expiry index can stay: the entry is already due, so the next sweep removes it.
        // `old` is still current, because the last step doesn't write the row.
        ctx.delete(&key, &old);
    }
    Ok(true)
}

/// Adds the next batch of older rows to the index by subject. The sweep calls this function.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], rows_max: u32) -> RowsResult<SweepAction> {
    let old = ctx.tables.get(key)?.expect("the caller has checked that the progress row exists");
    let progress = run_step(ctx, decode_row(&old)?, rows_max)?;
    if let Some(progress) = &progress {
        ctx.put(key.to_vec(), Some(&old), encode(progress));
    }

    // `next` is the time of the next visit. Without one, the caller removes the progress row.
    // `rows` counts the rows that a visit has removed, and the backfill removes none.
    let next = if progress.is_some() { Some(ctx.now) } else { None };
    Ok(SweepAction::BulkStep { rows: 0, next })
}

/// Adds the missing index entries for the next batch of rows. Returns the new cursor, or `None` if
/// the backfill has finished.
fn run_step(
    ctx: &mut Context<'_>,
    Backfill { mut after }: Backfill,
    rows_max: u32,
) -> RowsResult<Option<Backfill>> {
    let budget = StepBudget::new(rows_max as usize);
    for kind in INDEXED_KINDS {
        // Keys begin with their kind, so the cursor is empty for kinds that are already done.
        let mut rows = RowCursor::new(keys::all(kind), Some(&after));
        while let Some((key, value)) = rows.next(&budget.metered(ctx.tables))? {
            index_row(ctx, &budget, kind, &key, &value)?;

            after = key;
            let may_continue = budget.try_admit_row(ctx.tables);
            if !may_continue {
                return Ok(Some(Backfill { after }));
            }
        }
    }
    Ok(None)
}

/// Writes the index entries that one row lacks, and charges their bytes to `budget`.
fn index_row(
    ctx: &mut Context<'_>,
    budget: &StepBudget,
    kind: u8,
    key: &Bytes,
    value: &Bytes,
) -> RowsResult<()> {
    let name_digests = match kind {
        // A family is listed only once it is *retired*: it has ended and has left the
        // family indexes. Checking that reads another row, which `metered` charges to this
        // step.
        kind::FAMILY => {
            let tables = budget.metered(ctx.tables);
            family::index::retired_name(&tables, key, value)?.into_iter().collect()
        }
        // For the other kinds, the digests come from the row itself, without a further
        // read.
        _ => indexed_names(ctx.tables, key, value)?,
    };

    for entry in name_digests.into_iter().map(|digest| keys::subject::entry(digest, key)) {
        if budget.metered(ctx.tables).get(&entry)?.is_none() {
            // An index entry is only a key. `[FORMAT]` encodes its empty value.
            budget.count_bytes(entry.len());
            let old_value = None;
            ctx.put(entry, old_value, vec![FORMAT]);
        }
    }
    Ok(())
}
