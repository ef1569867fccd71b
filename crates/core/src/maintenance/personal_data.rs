//! Personal data: finds, returns and erases everything about a subject.
//!
//! ```text
//!  cursor ─▶ each source in order ─▶ rows that are about the subject ─▶ returned, or erased
//! ```
//!
//! An erasure begins with a cutoff: from its position on, nothing of the subject is active. The
//! older rows are then erased in steps. Records are removed. Rows of families and sessions stay
//! until their end, marked as revoked and without the subject's name. So the replies about them,
//! and about their access tokens, stay the same.
//!
//! Indexes lead to the subject's rows, so the work depends on these rows alone. Each step is one
//! command of limited work. A crash leaves it either undone or done, and it can be repeated.
//!
//! The cutoff must remain for access tokens that contain only the subject. So it is kept as long as
//! the feed contains it. Then it is removed together with a mark of its own. A suspension remains,
//! too, until `Resume`: asking to be erased must not unblock a user.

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
use crate::context::expiry::{self, VisitResult};
use crate::context::level::Level;
use crate::context::{Context, subject_index};
use crate::error::Outcome;
use crate::ids::{Position, SubjectId, TenantId, UnixMs};
use crate::maintenance::dispatch;
use crate::reply::{Done, EventKind, Refusal};
use crate::revocation::{self, Cutoff, feed, suspension};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, TablesError};
use crate::tenant::Tenant;
use rows::indexed_names;
use scan::SubjectScan;
use step::StepBudget;

pub use crate::command::personal_data::{EraseSubject, SubjectCursor};
pub use crate::context::subject_index::erased_subject;

/// Records a subject's erasure, and how long its cutoff must be retained.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "Erased")]
pub(crate) struct ErasureMark {
    /// The cutoff that is removed with this mark.
    pub(crate) cutoff: Position,
    pub(crate) until: UnixMs,
    /// Whether the erasure is unfinished. If so, the cutoff stays, because revoked rows may remain.
    pub(crate) open: bool,
}

/// The key and value of a row with a subject's data.
pub type SubjectRow = (Vec<u8>, Bytes);

/// The bytes charged to a step for reading and removing the index entries of an erased row.
const INDEX_ENTRIES_COST_BYTES: usize = 8 * 1024;

/// Returns the next rows about a subject, and where to continue if there are more. It visits up to
/// `rows_max` rows, so it may return none.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn page(
    tables: &dyn ReadTables,
    id: &TenantId,
    subject: &SubjectId,
    cursor: Option<&SubjectCursor>,
    rows_max: usize,
) -> Result<(Vec<SubjectRow>, Option<SubjectCursor>), TablesError> {
    let step = StepBudget::new(rows_max);
    let mut scan = SubjectScan::for_export(tables, id, subject, cursor)?;
    let mut found = Vec::new();
    while let Some(row) = scan.next(tables, &step)? {
        found.push(row);
    }
    Ok((found, scan.into_cursor()))
}

/// Performs one step of an erasure.
pub(crate) fn erase(ctx: &mut Context<'_>, command: &EraseSubject) -> Outcome {
    if ctx.level < Level::OF_OAUTH_CLIENTS {
        let problem = "not every member can erase subjects yet: upgrade all of them first";
        return Err(Refusal::invalid("subject", problem).into());
    }
    let EraseSubject { tenant: id, subject, place, .. } = command;
    let tenant = ctx.tenant(id)?.ok_or(Refusal::TenantUnknown)?;
    let mark = keys::erased(id, subject);
    if place.is_none() {
        ctx.is_erasure = true;
        let matching = Criteria { subject: Some(subject.clone()), ..Criteria::default() };
        revocation::revoke_exact(ctx, &tenant, matching)?;
        restate_suspension(ctx, &tenant, subject)?;
        ctx.is_erasure = false;
        let until = tenant.tokens_expired_at(ctx.now);
        let until = feed::retention_end(ctx.now, until);
        let open = ctx.level >= Level::OF_LASTING_REVOCATIONS;
        let erased = ErasureMark { cutoff: ctx.position, until, open };
        expiry::write(ctx, mark.clone(), &erased, until)?;
    }
    let Some(ErasureMark { cutoff, until, open }) = read_row(ctx.tables, &mark)? else {
        let problem = "is of another time: begin anew";
        return Err(Refusal::invalid("page_token", problem).into());
    };
    let (erased, next) = if ctx.level < Level::OF_SUBJECT_INDEX {
        unindexed::erase(ctx, command, cutoff)?
    } else if backfill::resume(ctx, command.rows_max)? {
        (0, Some(SubjectCursor::default()))
    } else {
        erase_indexed(ctx, command, cutoff)?
    };
    if open && next.is_none() {
        ctx.write(mark, &ErasureMark { cutoff, until, open: false })?;
    }
    Ok(Done::SubjectErased { next, erased, until })
}

/// Erases the next rows found through the indexes. Returns their number and the next cursor.
fn erase_indexed(
    ctx: &mut Context<'_>,
    EraseSubject { tenant: id, subject, place, rows_max }: &EraseSubject,
    cutoff: Position,
) -> Result<(u32, Option<SubjectCursor>), TablesError> {
    let step = StepBudget::new(*rows_max as usize);
    let mut scan = SubjectScan::for_erasure(id, subject, place.as_ref());
    let mut erased = 0;
    while let Some((key, bytes)) = &scan.next(ctx.tables, &step)? {
        if erase_row(ctx, Candidate { id, subject, key, bytes }, cutoff)? {
            // The replacement is never larger than the original row.
            step.count_bytes(bytes.len() + INDEX_ENTRIES_COST_BYTES);
            erased += 1;
        }
    }
    Ok((erased, scan.into_cursor()))
}

/// Keeps the subject's suspension, if there is one. The erasure removes the subject's older entries
/// from the feed, which watchers may not have read yet. So an event repeats the present state.
fn restate_suspension(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    subject: &SubjectId,
) -> Result<(), TablesError> {
    if tenant.suspensions & suspension::SUBJECT == 0 {
        return Ok(());
    }
    let what = Suspendable::Subject(subject.clone());
    if ctx.level >= Level::OF_LASTING_SUSPENSIONS
        && suspension::has_row(ctx.tables, &tenant.id, &what)?
    {
        suspension::renew(ctx, &tenant.id, &what)?;
        ctx.event(&tenant.id, None, EventKind::Suspended { what });
    } else {
        // Members with release 0.2.0 lift the suspension.
        ctx.remove(&keys::suspension(&tenant.id, suspension::SUBJECT, subject.as_str()))?;
        ctx.event(&tenant.id, None, EventKind::Resumed { what });
    }
    Ok(())
}

/// Whether a subject is suspended. From [`Level::OF_LASTING_SUSPENSIONS`] on, it stays so when
/// it is erased.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn is_suspended(
    tables: &dyn ReadTables,
    id: &TenantId,
    subject: &SubjectId,
) -> Result<bool, TablesError> {
    suspension::has_row(tables, id, &Suspendable::Subject(subject.clone()))
}

/// A row that may contain data about a subject.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) id: &'a TenantId,
    pub(crate) subject: &'a SubjectId,
    pub(crate) key: &'a [u8],
    pub(crate) bytes: &'a Bytes,
}

/// The result of erasing a subject's data from one row.
pub(crate) enum Remainder {
    /// The whole row: it is newer than the cutoff, or expires soon.
    Unchanged,
    Nothing,
    /// Nothing, and the row was already removed together with its index entries.
    AlreadyRemoved,
    Row(Vec<u8>),
}

/// Erases the subject's data from a row that is older than the cutoff. Returns whether it did.
fn erase_row(
    ctx: &mut Context<'_>,
    row: Candidate<'_>,
    cutoff: Position,
) -> Result<bool, TablesError> {
    match dispatch::erase(ctx, row, cutoff)? {
        Remainder::Unchanged => return Ok(false),
        Remainder::AlreadyRemoved => {}
        Remainder::Nothing => {
            rows::remove_from_index(ctx, row.key, row.bytes)?;
            ctx.delete(row.key, row.bytes);
        }
        Remainder::Row(redacted) => {
            let before = indexed_names(ctx.tables, row.key, row.bytes)?;
            let after = indexed_names(ctx.tables, row.key, &redacted)?;
            subject_index::update(ctx, row.key, &before, &after)?;
            ctx.put(row.key.to_vec(), Some(row.bytes), redacted);
        }
    }
    Ok(true)
}

/// An erased subject, and the position of its erasure.
pub type Erasure = ((TenantId, SubjectId), Position);

/// Returns up to `rows_max` of the erasures that the store still remembers, after `after`.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn list_erasures(
    tables: &dyn ReadTables,
    after: Option<&Erasure>,
    rows_max: usize,
) -> Result<Vec<Erasure>, TablesError> {
    let (first, to) = keys::all(kind::ERASED);
    let from =
        after.map_or(first, |((id, subject), _)| keys::successor(&keys::erased(id, subject)));
    let marks = read_rows::<_, ErasureMark>(tables, (from, to), rows_max, keys::parse_erased)?;
    Ok(marks.into_iter().map(|(owner, mark)| (owner, mark.cutoff)).collect())
}

/// Returns the key of the cutoff that starts a subject's erasure.
fn erasure_cutoff_key(id: &TenantId, subject: &SubjectId) -> Vec<u8> {
    keys::cutoff(id, revocation::SUBJECT, [Some(subject.as_str()), None, None, None])
}

/// Called by the sweep for the mark of an erased subject.
pub(crate) fn visit(
    ctx: &mut Context<'_>,
    key: &[u8],
    value: &Bytes,
) -> Result<VisitResult, TablesError> {
    let ErasureMark { cutoff, until, open } = decode_row(value)?;
    if ctx.now < until {
        return Ok(VisitResult::Later(until, None));
    }
    let (id, subject) = keys::parse_erased(key).expect("only keys of the erased are of their kind");
    let key = erasure_cutoff_key(&id, &subject);
    if let Some(row) = ctx.tables.get(&key)? {
        let found: Cutoff = decode_row(&row)?;
        if found.position == cutoff && !open {
            ctx.delete(&key, &row)
        } else {
            // The cutoff must stay, or a later one has replaced it, so it needs an expiry index
            // entry.
            expiry::schedule(ctx, &key, found.ends_at())?
        }
    }
    Ok(VisitResult::Remove)
}
