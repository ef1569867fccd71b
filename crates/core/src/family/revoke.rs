//! `RevokeFamily`, and `RevokeToken` (RFC 7009): revoke one family.

use super::{ChainPlace, LoadedFamily, import, opaque};
use crate::command::{Presented, RevokeFamily, RevokeToken};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::Outcome;
use crate::ids::{FamilyId, TenantId, UnixMs};
use crate::reply::{Done, EventKind, LoginEventKind, Refusal, RevocationCause, RevokedBy};
use crate::revocation::feed::Change;
use crate::revocation::liveness::Liveness;
use crate::revocation::{ended, outliving};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};

/// Marks a family as revoked. It must not be revoked already.
pub(crate) fn kill(
    ctx: &mut Context<'_>,
    id: &TenantId,
    family: FamilyId,
    loaded: &mut LoadedFamily,
    by: RevokedBy,
) {
    let cause = by.cause;
    loaded.row.note(ctx, id, family, LoginEventKind::Revoked(by.clone()));
    loaded.row.die(by);
    loaded.row.check();
    let key = std::mem::take(&mut loaded.key);
    ctx.put(key, Some(&loaded.bytes), loaded.row.encode());
    ctx.event(id, Some(family), EventKind::FamilyRevoked { cause });
}

/// Marks a family that has already ended with one of its roots, and notifies views. Views don't
/// track parents, and an access token need not name its session or device. Other consumers get no
/// second notification.
pub(crate) fn tell_views(
    ctx: &mut Context<'_>,
    id: &TenantId,
    family: FamilyId,
    mut loaded: LoadedFamily,
    by: RevokedBy,
) -> RowsResult<()> {
    if ctx.level < Level::OF_INDIRECT_ENDS || loaded.row.dead.is_some() {
        return Ok(());
    }
    if ended::wants_to_know(ctx, id)? {
        ended::was_over(ctx, id, true);
    }
    ctx.changes.push((id.clone(), Change::FamilyRevoked { family, cause: by.cause }));
    loaded.row.die(by);
    ctx.put(loaded.key, Some(&loaded.bytes), loaded.row.encode());
    Ok(())
}

pub(crate) fn revoke_family(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeFamily,
) -> Outcome {
    command.check()?;
    let rows = outliving::revocable(ctx, tenant)?;
    let loaded = super::load(rows, command.family)?;
    let then = rows.now;
    let Some(loaded) = loaded.filter(|loaded| loaded.liveness(then, then) != Liveness::Gone) else {
        return Ok(Done::NothingToRevoke);
    };
    let by = ctx.kills(RevocationCause::Family, command.reason.clone());
    end(ctx, tenant, then, command.family, loaded, by)
}

/// Any authenticated ancestor revokes the family just like the head. Another client's token is
/// refused, and the reply reveals nothing about it.
pub(crate) fn revoke_token(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeToken,
) -> Outcome {
    let rows = outliving::revocable(ctx, tenant)?;
    let found = opaque::resolve(rows, &command.token)?;
    let then = rows.now;
    let Some((token, loaded)) = found else {
        if let Presented::Opaque(digest) = command.token {
            import::remember_revoked(ctx, &tenant.id, digest)?;
        }
        return Ok(Done::NothingToRevoke);
    };
    let family = token.family;
    if loaded.liveness(then, then) == Liveness::Gone {
        return Ok(Done::NothingToRevoke);
    }
    if command.client != loaded.row.client {
        let presented = command.client.clone();
        ctx.event(&tenant.id, Some(family), EventKind::ClientMismatch { presented });
        return Err(Refusal::ClientMismatch.into());
    }
    match loaded.row.place(&token) {
        ChainPlace::Head | ChainPlace::Ring(_) => {}
        // A MAC proves nothing if its key is compromised, and the digest is not in the row.
        ChainPlace::Older | ChainPlace::Foreign if tenant.is_compromised(token.kid) => {
            return Ok(Done::NothingToRevoke);
        }
        ChainPlace::Older => {}
        // A genuine token that this store has not issued: raise an event. Its owner still wants it
        // revoked.
        ChainPlace::Foreign => {
            let presented = token.generation;
            let head = loaded.row.head.generation;
            ctx.event(&tenant.id, Some(family), EventKind::Integrity { presented, head });
        }
    }
    let by = ctx.kills(RevocationCause::Token, None);
    end(ctx, tenant, then, family, loaded, by)
}

/// Revokes a family that was read at the time `as_of`: see [`outliving::revocable`].
fn end(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    then: UnixMs,
    family: FamilyId,
    mut loaded: LoadedFamily,
    by: RevokedBy,
) -> Outcome {
    let already = !is_left(tenant.rows(ctx.tables, then), ctx.level, family, &loaded)?;
    if already {
        tell_views(ctx, &tenant.id, family, loaded, by)?;
    } else {
        kill(ctx, &tenant.id, family, &mut loaded, by);
    }
    Ok(Done::Revoked { already })
}

/// Whether a family still needs to be revoked. A suspended family does, because it may be resumed.
/// So does a family that has expired, alone or with its session or parent: a request that began
/// before the expiry may still use it, and its access tokens may outlive it.
pub(crate) fn is_left(
    rows: TenantRows<'_>,
    level: Level,
    family: FamilyId,
    loaded: &LoadedFamily,
) -> RowsResult<bool> {
    Ok(match loaded.liveness(rows.now, rows.now) {
        Liveness::Gone => false,
        Liveness::Revoked(by) => {
            let lasting = level >= Level::OF_LASTING_REVOCATIONS;
            // The expiry may hide a later revocation.
            lasting && by.is_by_clock() && super::killed(rows, family)?.is_none()
        }
        Liveness::Alive | Liveness::Suspended(_) | Liveness::Expired { .. } => true,
    })
}
