//! Personal data: finds, returns and erases everything about a subject.
//!
//! Exports and erasures both search a list of key ranges and indexes for the subject's rows. A
//! cursor records where the search continues in the next request.
//!
//! An erasure begins with a *cutoff*: one row that revokes all the subject's logins. Rows that are
//! older than the cutoff are then erased in steps. Records are removed. The rows of families and
//! sessions are anonymized and marked as revoked, and stay until they expire. Requests about them
//! or their access tokens therefore get the same replies as before.
//!
//! The subject's rows are found through indexes, so the cost doesn't depend on other subjects'
//! data. Each step is one command with a limited budget. It is atomic, and safe to repeat after a
//! crash.
//!
//! The cutoff itself names the subject, but is needed to refuse access tokens that contain only the
//! subject. It is kept as long as the revocation feed contains it, and is then removed together
//! with the `ErasureMark` that tracks it. A suspension stays until `Resume`, so that a blocked user
//! can't lift the block by requesting an erasure.

pub(crate) mod backfill;
pub(crate) mod rows;
mod scan;
mod sources;
mod step;
mod unindexed;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{decode_row, read_row, read_rows};
use crate::command::{Criteria, Suspendable};
use crate::context::expiry::{self, SweepAction};
use crate::context::level::Level;
use crate::context::{Context, subject_index};
use crate::error::{ApplyResult, Error};
use crate::ids::{Position, SubjectId, TenantId, UnixMs};
use crate::maintenance::dispatch;
use crate::reply::{EventKind, Refusal, Success};
use crate::revocation::{self, Cutoff, feed, suspension};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, TablesError};
use crate::tenant::Tenant;
use rows::indexed_names;
use scan::SubjectScan;
use step::StepBudget;

pub use crate::command::personal_data::{EraseSubject, SubjectCursor};
pub use crate::context::subject_index::erased_subject;
pub use unindexed::hide_other_tenants;

/// Records a subject's erasure, and how long its cutoff must be retained.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "Erased")]
pub(crate) struct ErasureMark {
    /// The log position of the erasure's cutoff. The sweep removes that cutoff together with this
    /// row.
    pub(crate) cutoff: Position,
    /// When the sweep may remove this row and the cutoff.
    pub(crate) until: UnixMs,
    /// Whether the erasure is unfinished. The cutoff must then be kept, because rows that it
    /// revokes may not have been erased yet.
    pub(crate) open: bool,
}

/// The key and value of a row with a subject's data.
pub type SubjectRow = (Vec<u8>, Bytes);

/// The bytes charged to a step for reading and removing the index entries of an erased row.
const INDEX_ENTRIES_COST_BYTES: usize = 8 * 1024;

/// Returns the next page of rows with a subject's data, and a cursor if there may be more. Scans at
/// most `rows_max` rows, so a page may be empty even if more data follows.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn page(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    subject: &SubjectId,
    cursor: Option<&SubjectCursor>,
    rows_max: usize,
) -> Result<(Vec<SubjectRow>, Option<SubjectCursor>), TablesError> {
    let budget = StepBudget::new(rows_max);
    let mut scan = SubjectScan::for_export(tables, tenant_id, subject, cursor)?;
    let mut subject_rows = Vec::new();
    while let Some(row) = scan.next(tables, &budget)? {
        subject_rows.push(row);
    }
    Ok((subject_rows, scan.into_cursor()))
}

/// Performs one step of an erasure.
pub(crate) fn erase(ctx: &mut Context<'_>, command: &EraseSubject) -> ApplyResult {
    // Erasure was introduced at the same feature level as OAuth clients.
    if ctx.level < Level::OF_OAUTH_CLIENTS {
        let problem = "not every member can erase subjects yet: upgrade all of them first";
        return Err(Refusal::invalid("subject", problem).into());
    }

    let EraseSubject { tenant: tenant_id, subject, place: cursor, .. } = command;
    let tenant = ctx.tenant(tenant_id)?.ok_or(Refusal::TenantUnknown)?;
    let mark_key = keys::erased(tenant_id, subject);

    if cursor.is_none() {
        begin_erasure(ctx, &tenant, subject)?;
    }

    // Without a mark, the caller's cursor doesn't belong to a current erasure.
    let Some(ErasureMark { cutoff, until, open }) = read_row(ctx.tables, &mark_key)? else {
        let problem = "is of another time: begin anew";
        return Err(Refusal::invalid("page_token", problem).into());
    };

    let (erased, next) = if ctx.level < Level::OF_SUBJECT_INDEX {
        unindexed::erase(ctx, command, cutoff)?
    } else {
        let ran_backfill_step = backfill::resume(ctx, command.rows_max)?;
        if ran_backfill_step {
            // The index by subject is incomplete, so this step has worked on the index and
            // erased nothing.
            (0, Some(SubjectCursor::default()))
        } else {
            erase_indexed(ctx, command, cutoff)?
        }
    };

    if open && next.is_none() {
        ctx.write(mark_key, &ErasureMark { cutoff, until, open: false })?;
    }
    Ok(Success::SubjectErased { next, erased, until })
}

/// Revokes the subject's logins, and stores the [`ErasureMark`]. Runs in the first step only.
fn begin_erasure(ctx: &mut Context<'_>, tenant: &Tenant, subject: &SubjectId) -> Result<(), Error> {
    ctx.is_erasure = true;
    let subject_criteria = Criteria { subject: Some(subject.clone()), ..Criteria::default() };
    revocation::revoke_exact(ctx, tenant, subject_criteria)?;
    republish_suspension_state(ctx, tenant, subject)?;
    ctx.is_erasure = false;

    let tokens_expire_at = ctx.tokens_expired_at(tenant)?;
    let retention_end = feed::retention_end(ctx.now, tokens_expire_at);
    // Below this feature level, the mark can't record that the erasure is unfinished.
    let open = ctx.level >= Level::OF_LASTING_REVOCATIONS;
    let erasure_mark = ErasureMark { cutoff: ctx.position, until: retention_end, open };
    // For a new mark, this also schedules the sweep, which calls `visit` at `retention_end`.
    expiry::write(ctx, keys::erased(&tenant.id, subject), &erasure_mark, retention_end)?;
    Ok(())
}

/// Erases the subject's data from the next batch of rows that the indexes list. Returns the number
/// of erased rows, and the cursor at which to continue.
fn erase_indexed(
    ctx: &mut Context<'_>,
    EraseSubject { tenant: tenant_id, subject, place: cursor, rows_max }: &EraseSubject,
    cutoff: Position,
) -> Result<(u32, Option<SubjectCursor>), TablesError> {
    let budget = StepBudget::new(*rows_max as usize);
    let mut scan = SubjectScan::for_erasure(tenant_id, subject, cursor.as_ref());
    let mut erased_count = 0;
    while let Some((key, bytes)) = &scan.next(ctx.tables, &budget)? {
        let was_erased = erase_row(ctx, Candidate { tenant_id, subject, key, bytes }, cutoff)?;
        if was_erased {
            // Charge the write to the budget. The old row's size is an upper bound, because
            // anonymizing never makes a row larger.
            budget.count_bytes(bytes.len() + INDEX_ENTRIES_COST_BYTES);
            erased_count += 1;
        }
    }
    Ok((erased_count, scan.into_cursor()))
}

/// During an erasure, emits a new event that reports whether the subject is suspended, and
/// preserves the suspension. Watchers need this event because the erasure removes the subject's
/// earlier events from the revocation feed, possibly before the watchers have read them.
fn republish_suspension_state(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    subject: &SubjectId,
) -> Result<(), TablesError> {
    // `suspensions` is a bit mask of the kinds of suspension that the tenant uses.
    if tenant.suspensions & suspension::SUBJECT == 0 {
        return Ok(());
    }

    let suspension_target = Suspendable::Subject(subject.clone());
    if ctx.level >= Level::OF_LASTING_SUSPENSIONS
        && suspension::has_row(ctx.tables, &tenant.id, &suspension_target)?
    {
        suspension::renew(ctx, &tenant.id, &suspension_target)?;
        let no_family = None;
        ctx.event(&tenant.id, no_family, EventKind::Suspended { what: suspension_target });
    } else {
        // In release 0.2.0, an erasure lifts the subject's suspension. Do the same below
        // `Level::OF_LASTING_SUSPENSIONS`, so that replicas of both releases agree.
        ctx.remove(&keys::suspension(&tenant.id, suspension::SUBJECT, subject.as_str()))?;
        let no_family = None;
        ctx.event(&tenant.id, no_family, EventKind::Resumed { what: suspension_target });
    }
    Ok(())
}

/// Returns whether a subject is suspended. From [`Level::OF_LASTING_SUSPENSIONS`] on, a suspension
/// survives the subject's erasure.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn is_suspended(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    subject: &SubjectId,
) -> Result<bool, TablesError> {
    suspension::has_row(tables, tenant_id, &Suspendable::Subject(subject.clone()))
}

/// A row that may contain data about a subject.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) tenant_id: &'a TenantId,
    pub(crate) subject: &'a SubjectId,
    pub(crate) key: &'a [u8],
    pub(crate) bytes: &'a Bytes,
}

/// The result of erasing a subject's data from one row.
pub(crate) enum RowErasureAction {
    /// The row stays as it is, because it is newer than the cutoff or expires soon.
    Unchanged,
    /// The caller must remove the row.
    Remove,
    /// The handler has already removed the row and its index entries.
    AlreadyRemoved,
    /// The caller must replace the row with this anonymized value.
    Replace(Vec<u8>),
}

/// Erases the subject's data from a row that is older than the log position `cutoff`. Returns
/// whether it did.
fn erase_row(
    ctx: &mut Context<'_>,
    row: Candidate<'_>,
    cutoff: Position,
) -> Result<bool, TablesError> {
    match dispatch::erase(ctx, row, cutoff)? {
        RowErasureAction::Unchanged => return Ok(false),
        RowErasureAction::AlreadyRemoved => {}
        RowErasureAction::Remove => {
            rows::remove_from_index(ctx, row.key, row.bytes)?;
            ctx.delete(row.key, row.bytes);
        }
        RowErasureAction::Replace(redacted) => {
            let old_digests = indexed_names(ctx.tables, row.key, row.bytes)?;
            let new_digests = indexed_names(ctx.tables, row.key, &redacted)?;
            subject_index::update(ctx, row.key, &old_digests, &new_digests)?;
            ctx.put(row.key.to_vec(), Some(row.bytes), redacted);
        }
    }
    Ok(true)
}

/// An erased subject, and the log position of its erasure.
pub type Erasure = ((TenantId, SubjectId), Position);

/// Lists up to `rows_max` erasures that follow the cursor `after`. Only erasures whose marks have
/// not expired yet are included.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn list_erasures(
    tables: &dyn ReadTables,
    after: Option<&Erasure>,
    rows_max: usize,
) -> Result<Vec<Erasure>, TablesError> {
    let (first, to) = keys::all(kind::ERASED);
    let from = after.map_or(first, |((tenant_id, subject), _)| {
        keys::successor(&keys::erased(tenant_id, subject))
    });
    let erasure_rows =
        read_rows::<_, ErasureMark>(tables, (from, to), rows_max, keys::parse_erased)?;
    Ok(erasure_rows.into_iter().map(|(owner, mark)| (owner, mark.cutoff)).collect())
}

/// Returns the key of the cutoff that starts a subject's erasure.
fn erasure_cutoff_key(tenant_id: &TenantId, subject: &SubjectId) -> Vec<u8> {
    let subject_only = [Some(subject.as_str()), None, None, None];
    keys::cutoff(tenant_id, revocation::SUBJECT, subject_only)
}

/// Decides what the sweep does with an [`ErasureMark`], the row that records an erasure. The row is
/// removed once its retention period has passed. If the erasure has finished, its cutoff is removed
/// at the same time.
pub(crate) fn visit(
    ctx: &mut Context<'_>,
    key: &[u8],
    value: &Bytes,
) -> Result<SweepAction, TablesError> {
    let ErasureMark { cutoff, until, open } = decode_row(value)?;
    if ctx.now < until {
        return Ok(SweepAction::Reschedule(until, None));
    }

    let (tenant_id, subject) = keys::parse_erased(key).expect("the sweep passes only erasure keys");
    let cutoff_key = erasure_cutoff_key(&tenant_id, &subject);
    if let Some(row) = ctx.tables.get(&cutoff_key)? {
        let stored_cutoff: Cutoff = decode_row(&row)?;
        if stored_cutoff.position == cutoff && !open {
            ctx.delete(&cutoff_key, &row)
        } else {
            // Keep the subject's cutoff: either the erasure is unfinished, or the cutoff comes from
            // a newer revocation. The erasure may have removed the cutoff's entry in the expiry
            // index, so add the entry again.
            expiry::schedule(ctx, &cutoff_key, stored_cutoff.ends_at())?
        }
    }
    Ok(SweepAction::Remove)
}
