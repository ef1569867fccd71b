//! `Consume`: returns a record's value exactly once.
//!
//! | # | case | reply | state |
//! |---|---|---|---|
//! | 1 | no such record, or deleted | `NOT_FOUND` | a miss, in kinds that count them |
//! | 2 | the preconditions don't match | `PRECONDITION_FAILED` | likewise |
//! | 3 | consumed before | `ALREADY{at, family}` | event; revokes that family on request |
//! | 4 | past its expiry | `EXPIRED` | none |
//! | 5 | otherwise | `FIRST{value}` | a tombstone |
//!
//! Row 2 comes before any row that reveals whether the record was used. So the wrong client can
//! neither consume a code nor learn anything about it. Tombstones are evaluated without their
//! roots: a code that is presented again revokes what it created even if its session has ended.
//!
//! The value moves from the row into the remembered reply of the winner. So there is only one copy,
//! and none after the time for the winner's retries. The winner can also leave the value in the
//! row, for callers that must later prove what was consumed. Even then, only one caller can consume
//! the record.
//!
//! If a record is presented again, its family and everything that belongs to its grant are revoked.
//! If only access tokens were issued, the family with this id does not exist. Then all access
//! tokens with this family id are denied.

use bytes::Bytes;

use super::{LoadedRecord, RecordPath, attempts};
use crate::command::Consume;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::{Error, Outcome};
use crate::family;
use crate::ids::{FamilyId, TenantId};
use crate::planted::Fault;
use crate::reply::{
    CodeRefusal, ConsumedRecord, Done, EventKind, Refusal, RevocationCause, RevokedBy,
};
use crate::revocation::{denial, grant, outliving};
use crate::tables::RowsResult;
use crate::tenant::Tenant;

/// Applies `Consume` in an entry.
pub(crate) fn consume(ctx: &mut Context<'_>, tenant: &Tenant, command: &Consume) -> Outcome {
    command.check("record.preconditions")?;
    let loaded = check_code(ctx, tenant, command)?;
    let consumed = spend(ctx, &tenant.id, command, loaded, command.family)?;
    Ok(Done::Consumed(Box::new(consumed)))
}

/// Evaluates rows 1 to 4 of the module's table, and applies the side effects of a refusal.
pub(crate) fn check_code(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &Consume,
) -> Result<LoadedRecord, Error> {
    let id = &tenant.id;
    let rows = ctx.tenant_rows(tenant);
    let guard = attempts::check_limits(rows, &command.kind, command.guesser.as_ref())?;
    let loaded = super::load(rows, &command.kind, &command.key)?;
    // 1: no such record.
    let found = loaded.filter(|record| record.unspent().is_some() || record.tombstone().is_some());
    let Some(loaded) = found else {
        attempts::record_miss(ctx, id, &command.kind, guard)?;
        return Err(Refusal::NotFound.into());
    };
    // 2: the caller must provide exactly the required preconditions. Additional ones are also
    // refused: a verifier for a code that was issued without a challenge is a downgrade (RFC 9700
    // §4.8.2).
    if loaded.row.preconditions != command.preconditions {
        attempts::record_miss(ctx, id, &command.kind, guard)?;
        return Err(Refusal::PreconditionFailed.into());
    }
    // 3: already consumed.
    if let Some(at) = loaded.row.consumed_at {
        let family = loaded.row.family;
        ctx.event(id, family, EventKind::RecordReplayed { kind: command.kind.clone() });
        if command.revoke_on_replay
            && let Some(family) = family
        {
            revoke(ctx, tenant, family)?;
        }
        if command.revoke_on_replay
            && let Some(grant) = &loaded.row.roots.grant
        {
            grant::revoke_for_replay(ctx, tenant, grant, loaded.row.origin)?;
        }
        return Err(Refusal::Already { at, family }.into());
    }
    // 4: expired.
    if let Some(at) = loaded.row.expires_at.filter(|at| ctx.now >= *at) {
        return Err(Refusal::Expired { absolute: at, idle: at }.into());
    }
    Ok(loaded)
}

/// Revokes the family or access tokens that were issued for a replayed code.
fn revoke(ctx: &mut Context<'_>, tenant: &Tenant, family: FamilyId) -> RowsResult<()> {
    let rows = outliving::revocable_rows(ctx, tenant)?;
    let Some(mut loaded) = family::load(rows, family)? else {
        // Earlier releases do nothing here.
        let can_deny = ctx.level >= Level::OF_GRANTS;
        return if can_deny { denial::deny_family(ctx, tenant, family) } else { Ok(()) };
    };
    let is_revoked = loaded.revoked.as_ref().is_some_and(RevokedBy::is_permanent);
    let needs_revocation =
        !is_revoked || family::revoke::needs_revocation(rows, ctx.level, family, &loaded)?;
    let by = ctx.revocation(RevocationCause::CodeReplay, None);
    if loaded.row.dead.is_none() && needs_revocation {
        family::revoke::mark_revoked(ctx, &tenant.id, family, &mut loaded, by);
        return Ok(());
    }
    family::revoke::notify_views(ctx, &tenant.id, family, loaded, by)
}

/// Row 5: replaces the record with a tombstone, which names the family that will be created from
/// it.
pub(crate) fn spend(
    ctx: &mut Context<'_>,
    id: &TenantId,
    command: &Consume,
    loaded: LoadedRecord,
    family: Option<FamilyId>,
) -> RowsResult<ConsumedRecord> {
    let LoadedRecord { bytes, row: old, .. } = loaded;
    assert_eq!(old.consumed_at, None, "a record is consumed once");
    let mut row = old.clone();
    if !command.keep_value {
        row.value = Bytes::new();
    }
    row.value_kept = command.keep_value;
    row.consumed_at = Some(ctx.now).filter(|_| !Fault::ReusableCode.is_planted());
    row.version = row.version.saturating_add(1);
    row.family = family.or(row.family);
    let path = RecordPath { id, kind: &command.kind, key: &command.key };
    super::write(ctx, path, Some((&bytes, &old)), Some(&row))?;
    Ok(ConsumedRecord {
        value: old.value,
        created_at: old.created_at,
        origin: old.origin,
        authenticated_at: old.authenticated_at,
        expires_at: old.expires_at,
    })
}

/// Wraps the refusal of a code in [`Refusal::Code`], for the reply to `CreateFamily`.
pub(crate) fn wrap_code_refusal(error: Error) -> Error {
    let code = match error {
        Error::Refused(Refusal::NotFound) => CodeRefusal::NotFound,
        Error::Refused(Refusal::PreconditionFailed) => CodeRefusal::PreconditionFailed,
        Error::Refused(Refusal::Already { at, family }) => CodeRefusal::Already { at, family },
        Error::Refused(Refusal::Expired { absolute, .. }) => CodeRefusal::Expired { at: absolute },
        other => return other,
    };
    Refusal::Code(code).into()
}
