//! One step of erasing a subject's personal data, in a cluster whose feature level is below
//! [`Level::OF_SUBJECT_INDEX`](crate::level::Level), where there is no index by subject. It reads
//! the rows of the whole tenant, and the expiry index of all tenants.
//!
//! Members that run release 0.2.0 apply the same commands. This code must stop each step at exactly
//! the same row as that release, or the replicas would diverge.

use super::{Candidate, EraseSubject, SubjectCursor, erase_row, sources};
use crate::context::Context;
use crate::ids::Position;
use crate::limits;
use crate::maintenance::dispatch;
use crate::rows::keys;
use crate::tables::RowsResult;

/// One step of an erasure stops once the subject's rows that it has found add up to this many
/// bytes.
const STEP_BYTES_MAX: usize = 1 << 20;

/// Erases the subject's data from the next batch of rows in the current key range, if they are
/// older than the log position `cutoff`. Returns the number of erased rows, and the cursor at which
/// to continue.
pub(super) fn erase(
    ctx: &mut Context<'_>,
    EraseSubject { tenant: tenant_id, subject, place: cursor, rows_max }: &EraseSubject,
    cutoff: Position,
) -> RowsResult<(u32, Option<SubjectCursor>)> {
    // `source` is an index into the list of key ranges, and `after` is the last key visited in it.
    let SubjectCursor { source, after, .. } = cursor.clone().unwrap_or_default();
    let is_erasure = true;
    let sources = sources::without_subject_index(tenant_id, subject, is_erasure, ctx.level);
    let Some((range_start, range_end)) = sources.get(usize::from(source)) else {
        return Ok((0, None));
    };

    // Resume just after the cursor's key, but never before the start of the range.
    let from =
        after.map(|after| keys::successor(&after)).unwrap_or_default().max(range_start.clone());
    let rows_max = (*rows_max).clamp(1, limits::SWEEP_ROWS_MAX) as usize;
    let rows =
        if from < *range_end { ctx.tables.scan(&from, range_end, rows_max)? } else { Vec::new() };

    let mut subject_rows = Vec::new();
    let mut subject_bytes = 0;
    let is_page_full = rows.len() == rows_max;
    let mut resume_after = if is_page_full { rows.last().map(|(key, _)| key) } else { None };
    for (key, bytes) in &rows {
        let row = Candidate { tenant_id, subject, key, bytes };
        if dispatch::is_about(ctx.tables, row)? {
            subject_rows.push(row);
            subject_bytes += bytes.len();
        }
        if subject_bytes >= STEP_BYTES_MAX {
            resume_after = Some(key);
            break;
        }
    }

    let mut erased_count = 0;
    for row in subject_rows {
        erased_count += u32::from(erase_row(ctx, row, cutoff)?);
    }

    // Continue in the current key range if it has more rows, and otherwise in the next key range.
    let has_next_source = usize::from(source) + 1 < sources.len();
    let next = match resume_after {
        Some(key) => Some(SubjectCursor { source, after: Some(key.to_vec()), after_record: None }),
        None if has_next_source => Some(SubjectCursor::from_source(source + 1)),
        None => None,
    };
    Ok((erased_count, next))
}
