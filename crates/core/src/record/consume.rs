//! `Consume`: returns a record's value exactly once. The typical record is an OAuth authorization
//! code, so this file also calls it a *code*.
//!
//! A consumed record leaves a *tombstone*: a row that remembers the consumption, and the family of
//! refresh tokens that was issued for it.
//!
//! | # | case | reply | effect |
//! |---|---|---|---|
//! | 1 | no such record, or deleted | `NOT_FOUND` | counts as a failed lookup |
//! | 2 | the preconditions don't match | `PRECONDITION_FAILED` | counts as a failed lookup |
//! | 3 | consumed before | `ALREADY{at, family}` | event; revokes that family on request |
//! | 4 | past its expiry | `EXPIRED` | none |
//! | 5 | otherwise | `FIRST{value}` | a tombstone |
//!
//! Case 2 is checked before any case that reveals whether the record was used. A different client
//! can therefore neither consume a code nor learn anything about it. Revocations don't affect a
//! tombstone, so a replayed code revokes the tokens issued for it even if its session has ended.
//!
//! Consuming moves the value from the row into the cached reply of the successful request. The
//! value is then stored only once, and disappears when that reply expires. A caller that must later
//! prove what it consumed can ask to keep the value in the row. Even then, the record can be
//! consumed only once.
//!
//! If a consumed record is presented again, its family and everything that belongs to its grant are
//! revoked. If only access tokens were issued for the record, no family with the recorded id
//! exists. All access tokens that carry this family id are then denied.

use bytes::Bytes;

use super::{LoadedRecord, RecordPath, attempts, history};
use crate::command::Consume;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::{ApplyResult, Error};
use crate::family;
use crate::ids::{FamilyId, TenantId};
use crate::planted::PlantedFault;
use crate::reply::{
    CodeRefusal, ConsumedRecord, EventKind, Refusal, RevocationCause, RevokedBy, Success,
};
use crate::revocation::{denial, grant, outliving};
use crate::tables::RowsResult;
use crate::tenant::Tenant;

/// Applies a `Consume` command: returns the record's value, and leaves a tombstone.
pub(crate) fn consume(ctx: &mut Context<'_>, tenant: &Tenant, command: &Consume) -> ApplyResult {
    command.check("record.preconditions")?;
    let loaded = check_code(ctx, tenant, command)?;
    let consumed = spend(ctx, &tenant.id, command, loaded, command.family)?;
    Ok(Success::Consumed(Box::new(consumed)))
}

/// Returns the record if it can be consumed (cases 1 to 4 of the module's table). A refusal may
/// have side effects: it counts a failed lookup, or revokes the tokens of a replayed code.
pub(crate) fn check_code(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &Consume,
) -> Result<LoadedRecord, Error> {
    let tenant_id = &tenant.id;
    let rows = ctx.tenant_rows(tenant);
    let admitted_lookup = attempts::check_limits(rows, &command.kind, command.guesser.as_ref())?;
    let loaded = super::load(rows, &command.kind, &command.key)?;

    // Case 1: the record doesn't exist.
    let candidate =
        loaded.filter(|record| record.unspent_row().is_some() || record.tombstone().is_some());
    let Some(loaded) = candidate else {
        attempts::record_miss(ctx, tenant_id, &command.kind, admitted_lookup)?;
        return Err(Refusal::NotFound.into());
    };

    // Case 2: the caller must provide exactly the stored preconditions, and no others. For example,
    // a PKCE verifier for a code that was issued without a challenge indicates a downgrade attack
    // (RFC 9700 §4.8.2).
    if loaded.row.preconditions != command.preconditions {
        attempts::record_miss(ctx, tenant_id, &command.kind, admitted_lookup)?;
        return Err(Refusal::PreconditionFailed.into());
    }

    // Case 3: the record was already consumed.
    if let Some(at) = loaded.row.consumed_at {
        let family = loaded.row.family;
        ctx.event(tenant_id, family, EventKind::RecordReplayed { kind: command.kind.clone() });
        if command.revoke_on_replay
            && let Some(family) = family
        {
            revoke_issued_tokens(ctx, tenant, family)?;
        }
        if command.revoke_on_replay
            && let Some(grant) = &loaded.row.roots.grant
        {
            grant::revoke_for_replay(ctx, tenant, grant, loaded.row.origin)?;
        }
        return Err(Refusal::Already { at, family }.into());
    }

    // Case 4: the record has expired.
    if let Some(at) = loaded.row.expires_at.filter(|at| ctx.now >= *at) {
        return Err(Refusal::Expired { absolute: at, idle: at }.into());
    }

    Ok(loaded)
}

/// Revokes the family or access tokens that were issued for a replayed code.
fn revoke_issued_tokens(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    family: FamilyId,
) -> RowsResult<()> {
    let rows = outliving::revocable_rows(ctx, tenant)?;
    let Some(mut loaded) = family::load(rows, family)? else {
        // No family exists, so deny the access tokens that carry its id. Older releases don't, so
        // this depends on the cluster's feature level.
        let can_deny = ctx.level >= Level::OF_GRANTS;
        return if can_deny { denial::deny_family(ctx, tenant, family) } else { Ok(()) };
    };

    // `loaded.revoked` includes revocations of the family's subject, session and so on.
    // `loaded.row.own_revocation` is only set once the family's own row has been marked as revoked.
    let is_revoked = loaded.revoked.as_ref().is_some_and(RevokedBy::is_permanent);
    let needs_revocation =
        !is_revoked || family::revoke::needs_revocation(rows, ctx.level, family, &loaded)?;
    let reason = None;
    let revocation = ctx.revocation(RevocationCause::CodeReplay, reason);
    if loaded.row.own_revocation.is_none() && needs_revocation {
        family::revoke::mark_revoked(ctx, &tenant.id, family, &mut loaded, revocation);
        return Ok(());
    }
    // The family is already revoked, but views (resource servers' local copies of the revocations)
    // may not know that.
    family::revoke::notify_views(ctx, &tenant.id, family, loaded, revocation)
}

/// Consumes a record that [`check_code`] has accepted, and returns its content. The record becomes
/// a tombstone that stores `family`, so that a replay can revoke that family.
pub(crate) fn spend(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    command: &Consume,
    loaded: LoadedRecord,
    family: Option<FamilyId>,
) -> RowsResult<ConsumedRecord> {
    let LoadedRecord { bytes, row: old, .. } = loaded;
    assert_eq!(old.consumed_at, None, "the record is already consumed");

    let mut row = old.clone();
    if !command.keep_value {
        row.value = Bytes::new();
    }
    row.value_kept = command.keep_value;
    // Tests can plant this bug on purpose, to check that it is detected.
    if !PlantedFault::ReusableCode.is_planted() {
        row.consumed_at = Some(ctx.now);
    }
    row.version = row.version.saturating_add(1);
    row.family = family.or(row.family);

    let path = RecordPath { id: tenant_id, kind: &command.kind, key: &command.key };
    super::write(ctx, path, Some((&bytes, &old)), Some(&row))?;
    history::emit_end(ctx, path, &old);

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
