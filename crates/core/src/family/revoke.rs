//! `RevokeFamily`, and `RevokeToken` (RFC 7009): revoke one family.

use std::sync::Arc;

use super::{ChainPlace, LoadedFamily, opaque};
use crate::command::{RevokeFamily, RevokeToken};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::Outcome;
use crate::ids::{FamilyId, TenantId};
use crate::reply::{Done, EventKind, LoginEventKind, Refusal, RevocationCause, RevokedBy};
use crate::revocation::liveness::Liveness;
use crate::tables::{RowsResult, Tables};
use crate::tenant::Tenant;

/// Marks a family as revoked. It must not be revoked already.
pub(crate) fn kill<T: Tables>(
    ctx: &mut Context<'_, T>,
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

pub(crate) fn revoke_family<T: Tables>(
    ctx: &mut Context<'_, T>,
    tenant: &Tenant,
    command: &RevokeFamily,
) -> Outcome {
    command.check()?;
    let loaded = super::load(ctx.rows_of(tenant), command.family)?;
    let Some(loaded) = loaded else { return Ok(Done::NothingToRevoke) };
    let reason = command.reason.clone();
    end(ctx, tenant, command.family, loaded, RevocationCause::Family, reason)
}

/// Any authenticated ancestor revokes the family just like the head. Another client's token is
/// refused, and the reply reveals nothing about it.
pub(crate) fn revoke_token<T: Tables>(
    ctx: &mut Context<'_, T>,
    tenant: &Tenant,
    command: &RevokeToken,
) -> Outcome {
    let found = opaque::resolve(ctx.rows_of(tenant), &command.token)?;
    let Some((token, loaded)) = found else { return Ok(Done::NothingToRevoke) };
    let family = token.family;
    if loaded.liveness(ctx.now, ctx.now) == Liveness::Gone {
        return Ok(Done::NothingToRevoke);
    }
    if command.client != loaded.row.client {
        let presented = command.client.clone();
        ctx.event(&tenant.id, Some(family), EventKind::ClientMismatch { presented });
        return Err(Refusal::ClientMismatch.into());
    }
    match loaded.row.place(&token) {
        ChainPlace::Head | ChainPlace::Ring(_) => {}
        // A mac proves nothing if its key is compromised, and the digest is not in the row.
        ChainPlace::Older | ChainPlace::Foreign if tenant.is_compromised(token.kid) => {
            return Ok(Done::NothingToRevoke);
        }
        ChainPlace::Older => {}
        // A genuine token that this store has not issued: raise an event. Its owner still wants it
        // revoked.
        ChainPlace::Foreign => {
            let (presented, head) = (token.generation, loaded.row.head.generation);
            ctx.event(&tenant.id, Some(family), EventKind::Integrity { presented, head });
        }
    }
    end(ctx, tenant, family, loaded, RevocationCause::Token, None)
}

fn end<T: Tables>(
    ctx: &mut Context<'_, T>,
    tenant: &Tenant,
    family: FamilyId,
    mut loaded: LoadedFamily,
    cause: RevocationCause,
    reason: Option<Arc<str>>,
) -> Outcome {
    if loaded.liveness(ctx.now, ctx.now) == Liveness::Gone {
        return Ok(Done::NothingToRevoke);
    }
    let already = !is_left(ctx, tenant, family, &loaded)?;
    if !already {
        let by = ctx.kills(cause, reason);
        kill(ctx, &tenant.id, family, &mut loaded, by);
    }
    Ok(Done::Revoked { already })
}

/// Whether there is something left to revoke. A suspension can end, a revocation can't. An expired
/// family must also be revoked, because a request that began before the expiry may still use it,
/// and its access tokens may live longer. The same if its session or its parent has expired.
pub(crate) fn is_left<T: Tables>(
    ctx: &Context<'_, T>,
    tenant: &Tenant,
    family: FamilyId,
    loaded: &LoadedFamily,
) -> RowsResult<bool> {
    Ok(match loaded.liveness(ctx.now, ctx.now) {
        Liveness::Gone => false,
        Liveness::Revoked(by) => {
            let lasting = ctx.level >= Level::OF_LASTING_REVOCATIONS;
            // The expiry may hide a later revocation.
            lasting && by.is_by_clock() && super::killed(ctx.rows_of(tenant), family)?.is_none()
        }
        Liveness::Alive | Liveness::Suspended(_) | Liveness::Expired { .. } => true,
    })
}
