//! `RevokeFamily`, and `RevokeToken` (RFC 7009): revoke one family.

use std::sync::Arc;

use super::{Loaded, Place, opaque};
use crate::command::{RevokeFamily, RevokeToken};
use crate::context::Turn;
use crate::context::level::Level;
use crate::error::Outcome;
use crate::ids::{FamilyId, TenantId};
use crate::reply::{Done, EventKind, LoginEventKind, Refusal, RevocationCause, RevokedBy};
use crate::revocation::liveness::Liveness;
use crate::tables::{RowsResult, Tables};
use crate::tenant::Tenant;

/// Marks a family as revoked. It must not be revoked already.
pub(crate) fn kill<T: Tables>(
    turn: &mut Turn<'_, T>,
    id: &TenantId,
    family: FamilyId,
    loaded: &mut Loaded,
    by: RevokedBy,
) {
    let cause = by.cause;
    loaded.row.note(turn, id, family, LoginEventKind::Revoked(by.clone()));
    loaded.row.die(by);
    loaded.row.check();
    let key = std::mem::take(&mut loaded.key);
    turn.put(key, Some(&loaded.bytes), loaded.row.encode());
    turn.event(id, Some(family), EventKind::FamilyRevoked { cause });
}

pub(crate) fn revoke_family<T: Tables>(
    turn: &mut Turn<'_, T>,
    tenant: &Tenant,
    command: &RevokeFamily,
) -> Outcome {
    command.check()?;
    let loaded = super::load(turn.rows_of(tenant), command.family)?;
    let Some(loaded) = loaded else { return Ok(Done::NothingToRevoke) };
    let reason = command.reason.clone();
    end(turn, tenant, command.family, loaded, RevocationCause::Family, reason)
}

/// Any authenticated ancestor revokes the family just like the head. Another client's token is
/// refused, and the reply reveals nothing about it.
pub(crate) fn revoke_token<T: Tables>(
    turn: &mut Turn<'_, T>,
    tenant: &Tenant,
    command: &RevokeToken,
) -> Outcome {
    let found = opaque::resolve(turn.rows_of(tenant), &command.token)?;
    let Some((token, loaded)) = found else { return Ok(Done::NothingToRevoke) };
    let family = token.family;
    if loaded.liveness(turn.now, turn.now) == Liveness::Gone {
        return Ok(Done::NothingToRevoke);
    }
    if command.client != loaded.row.client {
        let presented = command.client.clone();
        turn.event(&tenant.id, Some(family), EventKind::ClientMismatch { presented });
        return Err(Refusal::ClientMismatch.into());
    }
    match loaded.row.place(&token) {
        Place::Head | Place::Ring(_) => {}
        // A mac proves nothing if its key is compromised, and the digest is not in the row.
        Place::Older | Place::Foreign if tenant.is_compromised(token.kid) => {
            return Ok(Done::NothingToRevoke);
        }
        Place::Older => {}
        // A genuine token that this store has not issued: raise an event. Its owner still wants it
        // revoked.
        Place::Foreign => {
            let (presented, head) = (token.generation, loaded.row.head.generation);
            turn.event(&tenant.id, Some(family), EventKind::Integrity { presented, head });
        }
    }
    end(turn, tenant, family, loaded, RevocationCause::Token, None)
}

fn end<T: Tables>(
    turn: &mut Turn<'_, T>,
    tenant: &Tenant,
    family: FamilyId,
    mut loaded: Loaded,
    cause: RevocationCause,
    reason: Option<Arc<str>>,
) -> Outcome {
    if loaded.liveness(turn.now, turn.now) == Liveness::Gone {
        return Ok(Done::NothingToRevoke);
    }
    let already = !is_left(turn, tenant, family, &loaded)?;
    if !already {
        let by = turn.kills(cause, reason);
        kill(turn, &tenant.id, family, &mut loaded, by);
    }
    Ok(Done::Revoked { already })
}

/// Whether there is something left to revoke. A suspension can end, a revocation can't. An expired
/// family must also be revoked, because a request that began before the expiry may still use it,
/// and its access tokens may live longer. The same if its session or its parent has expired.
pub(crate) fn is_left<T: Tables>(
    turn: &Turn<'_, T>,
    tenant: &Tenant,
    family: FamilyId,
    loaded: &Loaded,
) -> RowsResult<bool> {
    Ok(match loaded.liveness(turn.now, turn.now) {
        Liveness::Gone => false,
        Liveness::Revoked(by) => {
            let lasting = turn.level >= Level::OF_LASTING_REVOCATIONS;
            // The expiry may hide a later revocation.
            lasting && by.is_by_clock() && super::killed(turn.rows_of(tenant), family)?.is_none()
        }
        Liveness::Alive | Liveness::Suspended(_) | Liveness::Expired { .. } => true,
    })
}
