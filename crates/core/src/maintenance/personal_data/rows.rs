//! The handlers for personal data that the [table of row kinds](crate::rows::kinds) names. Some
//! decide whether a row belongs to a subject, and the `erase_*` handlers decide what remains of the
//! row. All handlers of a group take the same arguments, even if they don't use them.
//!
//! `cutoff` is the log position at which the erasure revoked the subject's logins. Rows that were
//! created from then on are left unchanged.

use bytes::Bytes;

use super::{Candidate, RowErasureAction, erased_subject, erasure_cutoff_key};
use crate::codec::{decode_row, encode, read_row};
use crate::command::Binding;
use crate::context::Context;
use crate::context::expiry::SUBJECT_KEYED_KINDS;
use crate::context::level::{self, Level};
use crate::context::subject_index::{self, NameDigest};
use crate::family::{FamilyRow, index};
use crate::ids::{FamilyId, Position, SessionId, SubjectId, TenantId};
use crate::record::{self, RecordPath, RecordRow};
use crate::redis::{self, KeyHead, KeyOwner};
use crate::reply::{RevocationCause, RevokedBy};
use crate::revocation::feed::FeedRow;
use crate::revocation::predicate::Predicate;
use crate::rows::keys::{self, kind};
use crate::session::{SessionRow, devices};
use crate::signals::tracked::TrackedAccessToken;
use crate::tables::{ReadTables, RowsResult};

/// Returns the digests under which the index by subject lists a row. Returns none for a family,
/// because its row doesn't show whether it is listed. [`index::retire`] adds families to the index.
pub(super) fn indexed_names(
    tables: &dyn ReadTables,
    key: &[u8],
    value: &[u8],
) -> RowsResult<Vec<NameDigest>> {
    let digest = match key[0] {
        kind::RECORD => return Ok(decode_row::<RecordRow>(value)?.subject_index_names()),
        kind::FEED => return Ok(decode_row::<FeedRow>(value)?.names()),
        kind::EXPIRY => NameDigest::from_expiry_entry(key),
        kind::REVOCATION => decode_row::<Predicate>(value)?.name(),
        kind::TRACKED if keys::tracked_index(key).is_some() => {
            decode_row::<TrackedAccessToken>(value)?.name()
        }
        kind::REDIS_KEY => KeyHead::decode(tables, value)?.owner.as_ref().map(KeyOwner::name),
        _ => None,
    };
    Ok(digest.into_iter().collect())
}

/// Removes a row from the index by subject. The caller must remove the row itself.
pub(crate) fn remove_from_index(ctx: &mut Context<'_>, key: &[u8], value: &[u8]) -> RowsResult<()> {
    if ctx.level < Level::OF_SUBJECT_INDEX {
        return Ok(());
    }
    let names = indexed_names(ctx.tables, key, value)?;
    subject_index::update(ctx, key, &names, &[])
}

/// Matches every row, for kinds whose keys already contain the subject.
pub(crate) fn always_matches(_: &dyn ReadTables, _: Candidate<'_>) -> RowsResult<bool> {
    Ok(true)
}

/// Decides whether an erasure removes a roster: the list of the families that count towards the
/// subject's cap. The roster is removed once the family index lists no family of the subject.
pub(crate) fn erase_roster(
    ctx: &Context<'_>,
    candidate: Candidate<'_>,
    _: Position,
) -> RowsResult<RowErasureAction> {
    let families = keys::family_index(
        candidate.tenant_id,
        keys::index::SUBJECT,
        &[candidate.subject.as_str()],
    );
    let after = None;
    let rows_max = 1;
    let has_no_families = index::scan(ctx.tables, &families, after, rows_max)?.is_empty();
    Ok(if has_no_families { RowErasureAction::Remove } else { RowErasureAction::Unchanged })
}

pub(crate) fn owns_family(_: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    Ok(FamilyRow::decode(row.bytes)?.subject == *row.subject)
}

pub(crate) fn erase_family(
    ctx: &mut Context<'_>,
    candidate: Candidate<'_>,
    cutoff: Position,
) -> RowsResult<RowErasureAction> {
    let mut row = FamilyRow::decode(candidate.bytes)?;
    let Some((_, family)) = keys::parse_family(candidate.key) else {
        return Ok(RowErasureAction::Unchanged);
    };
    if row.created >= cutoff {
        return Ok(RowErasureAction::Unchanged);
    }

    index::remove(ctx, candidate.tenant_id, family, &row)?;

    // Keep the row as a revoked family, but clear every field that could identify the user.
    match &mut row.own_revocation {
        Some(revocation) => revocation.reason = None,
        None => row.mark_revoked(cutoff_revocation(ctx, cutoff)),
    }
    row.subject = erased_subject();
    row.device = None;
    row.ip = None;
    row.suspended = None;
    row.binding = Binding::default();
    row.attributes = Vec::new();
    row.payload = Bytes::new();
    Ok(RowErasureAction::Replace(row.encode()))
}

fn cutoff_revocation(ctx: &Context<'_>, position: Position) -> RevokedBy {
    RevokedBy { cause: RevocationCause::Cutoff, position, at: ctx.now, reason: None }
}

pub(crate) fn owns_session(_: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    Ok(decode_row::<SessionRow>(row.bytes)?.subject == *row.subject)
}

pub(crate) fn erase_session(
    ctx: &mut Context<'_>,
    candidate: Candidate<'_>,
    cutoff: Position,
) -> RowsResult<RowErasureAction> {
    let mut row: SessionRow = decode_row(candidate.bytes)?;
    if row.created >= cutoff {
        return Ok(RowErasureAction::Unchanged);
    }

    if let Some(session) = keys::parse_session(candidate.key) {
        devices::remove(ctx, candidate.tenant_id, &session, &row)?;
    }

    match &mut row.own_revocation {
        Some(revocation) => revocation.reason = None,
        None => row.own_revocation = Some(cutoff_revocation(ctx, cutoff)),
    }
    row.subject = erased_subject();
    row.device = None;
    row.proof = None;
    row.attributes = Vec::new();
    row.payload = Bytes::new();
    Ok(RowErasureAction::Replace(encode(&row)))
}

/// Whether a record belongs to the subject, or to one of its sessions or families.
pub(crate) fn owns_record(tables: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    Ok(first_root(tables, row)?.is_some())
}

/// Returns the digest of the id that links a record to the subject: the subject itself, or else one
/// of its sessions, or else one of its families. Returns `None` if the record isn't the subject's.
pub(super) fn first_root(
    tables: &dyn ReadTables,
    row: Candidate<'_>,
) -> RowsResult<Option<NameDigest>> {
    let record = decode_row::<RecordRow>(row.bytes)?;
    let Candidate { tenant_id, subject, .. } = row;
    let roots = &record.roots;
    let mut family = record.owning_family();

    // Older releases link a record to a family only if that family is one of the record's roots. Do
    // the same below `Level::OF_SUBJECT_INDEX`, so that all replicas agree.
    if family != roots.family && level::in_force(tables)? < Level::OF_SUBJECT_INDEX {
        family = None;
    }

    Ok(if roots.subject.as_ref() == Some(subject) {
        Some(NameDigest::from_subject(subject))
    } else if is_subjects_session(tables, tenant_id, subject, roots.session.as_ref())? {
        roots.session.as_ref().map(NameDigest::from_session)
    } else if is_subjects_family(tables, tenant_id, subject, family)? {
        family.map(NameDigest::from_family)
    } else {
        None
    })
}

fn is_subjects_session(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    subject: &SubjectId,
    session: Option<&SessionId>,
) -> RowsResult<bool> {
    let Some(session) = session else { return Ok(false) };
    let row: Option<SessionRow> = read_row(tables, &keys::session(tenant_id, session))?;
    Ok(row.is_some_and(|row| row.subject == *subject))
}

fn is_subjects_family(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    subject: &SubjectId,
    family: Option<FamilyId>,
) -> RowsResult<bool> {
    let Some(family) = family else { return Ok(false) };
    let Some(row) = tables.get(&keys::family(tenant_id, family))? else { return Ok(false) };
    Ok(FamilyRow::decode(&row)?.subject == *subject)
}

pub(crate) fn erase_record(
    ctx: &mut Context<'_>,
    candidate: Candidate<'_>,
    cutoff: Position,
) -> RowsResult<RowErasureAction> {
    let row: RecordRow = decode_row(candidate.bytes)?;
    let Some((_, kind, key_digest)) = keys::record::parse_record(candidate.key) else {
        return Ok(RowErasureAction::Unchanged);
    };
    if row.created >= cutoff {
        return Ok(RowErasureAction::Unchanged);
    }

    let path = RecordPath { id: candidate.tenant_id, kind: &kind, key: &key_digest };
    let new_row = None;
    record::write(ctx, path, Some((candidate.bytes, &row)), new_row)?;
    Ok(RowErasureAction::AlreadyRemoved)
}

pub(crate) fn owns_redis_key(tables: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    let owner = KeyHead::decode(tables, row.bytes)?.owner;
    Ok(owner.is_some_and(|owner| owner.subject == *row.subject))
}

pub(crate) fn erase_redis_key(
    ctx: &mut Context<'_>,
    candidate: Candidate<'_>,
    cutoff: Position,
) -> RowsResult<RowErasureAction> {
    let owner = KeyHead::decode(ctx.tables, candidate.bytes)?.owner;
    if owner.is_none_or(|owner| owner.since >= cutoff) {
        return Ok(RowErasureAction::Unchanged);
    }
    redis::erase(ctx, candidate.key, candidate.bytes)?;
    Ok(RowErasureAction::AlreadyRemoved)
}

/// Whether a row of the revocation feed names the subject. Such a row lists *changes*: the
/// revocations and similar events of one command.
pub(crate) fn owns_change(_: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    let changes = decode_row::<FeedRow>(row.bytes)?.changes;
    Ok(changes.iter().any(|change| change.subject() == Some(row.subject)))
}

/// Removes the subject's changes from a row of the revocation feed that is older than `cutoff`.
pub(crate) fn erase_changes(
    _: &Context<'_>,
    candidate: Candidate<'_>,
    cutoff: Position,
) -> RowsResult<RowErasureAction> {
    let mut row: FeedRow = decode_row(candidate.bytes)?;
    if keys::feed_position(candidate.key).is_none_or(|position| position >= cutoff) {
        return Ok(RowErasureAction::Unchanged);
    }

    row.changes.retain(|change| change.subject() != Some(candidate.subject));
    Ok(if row.changes.is_empty() {
        RowErasureAction::Remove
    } else {
        RowErasureAction::Replace(encode(&row))
    })
}

/// Returns whether an erasure must remove this entry of the expiry index, which it must in two
/// cases:
///
/// - The row that the entry points to no longer exists.
/// - The entry points to the erasure's own cutoff. That cutoff needs no entry, because the sweep
///   removes it together with the row that records the erasure.
pub(crate) fn is_orphaned_entry(tables: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    let Some(target) = keys::expiry_target(row.key) else { return Ok(false) };
    if !SUBJECT_KEYED_KINDS.contains(&target[0])
        || keys::parse_tenant(target).as_ref() != Some(row.tenant_id)
    {
        return Ok(false);
    }
    Ok(target == erasure_cutoff_key(row.tenant_id, row.subject) || tables.get(target)?.is_none())
}

/// Removes an entry of the expiry index that [`is_orphaned_entry`] has selected.
pub(crate) fn erase_entry(
    _: &Context<'_>,
    _: Candidate<'_>,
    _: Position,
) -> RowsResult<RowErasureAction> {
    Ok(RowErasureAction::Remove)
}

/// Returns whether this row is a predicate (the filter of a bulk revocation) that selects logins by
/// the subject. A predicate's row is removed a day after its revocation has completed.
pub(crate) fn owns_predicate(_: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    Ok(decode_row::<Predicate>(row.bytes)?.matching.subject.as_ref() == Some(row.subject))
}

/// Whether a tracked access token belongs to the subject. Its row stays until the token expires,
/// because the claims are needed to keep the token revoked.
pub(crate) fn owns_token(_: &dyn ReadTables, row: Candidate<'_>) -> RowsResult<bool> {
    // The row without a status list index describes the tenant's list, and not a token.
    let is_bookkeeping_row = keys::tracked_index(row.key).is_none();
    Ok(!is_bookkeeping_row
        && decode_row::<TrackedAccessToken>(row.bytes)?.claims.subject.as_ref()
            == Some(row.subject))
}
