//! The commands that revoke one family: `RevokeFamily`, and `RevokeToken` (RFC 7009).
//!
//! Both store the revocation in the family's own row (the field `own_revocation`). A family can
//! also be revoked indirectly, through a *root* such as its subject or session, which leaves its
//! row unchanged. *Views* are the resource servers' local copies of the revocations.

use super::{ChainLocation, LoadedFamily, import, opaque};
use crate::command::{PresentedRefreshToken, RevokeFamily, RevokeToken};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::{FamilyId, TenantId, UnixMs};
use crate::record::theft;
use crate::reply::{EventKind, LoginEventKind, Refusal, RevocationCause, RevokedBy, Success};
use crate::revocation::feed::Change;
use crate::revocation::liveness::Liveness;
use crate::revocation::{ended, outliving};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};

/// Marks a family as revoked, writes its row, and emits its events. It must not be revoked already.
/// This moves the key out of `loaded`, so the caller can't write the row again.
pub(crate) fn mark_revoked(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    loaded: &mut LoadedFamily,
    revocation: RevokedBy,
) {
    let cause = revocation.cause;
    loaded.row.emit_login_event(
        ctx,
        tenant_id,
        family,
        LoginEventKind::Revoked(revocation.clone()),
    );
    loaded.row.mark_revoked(revocation);
    loaded.row.assert_invariants();

    let key = std::mem::take(&mut loaded.key);
    ctx.put(key, Some(&loaded.bytes), loaded.row.encode());
    ctx.event(tenant_id, Some(family), EventKind::FamilyRevoked { cause });
}

/// Marks a family as revoked although it has already ended with one of its roots, and sends the
/// revocation to views.
///
/// A view may not know that the family has ended: it doesn't track parent families, and an access
/// token need not name its session or device. Other consumers of events are not notified a second
/// time.
pub(crate) fn notify_views(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    mut loaded: LoadedFamily,
    revocation: RevokedBy,
) -> RowsResult<()> {
    if ctx.level < Level::OF_INDIRECT_ENDS || loaded.row.own_revocation.is_some() {
        return Ok(());
    }

    // Keep event streams from reporting the end of this login a second time.
    if ended::has_streams(ctx, tenant_id)? {
        ended::record_already_notified(ctx, tenant_id);
    }

    // `ctx.changes` goes to the revocation feed, which views read, when the command finishes.
    ctx.changes
        .push((tenant_id.clone(), Change::FamilyRevoked { family, cause: revocation.cause }));
    loaded.row.mark_revoked(revocation);
    ctx.put(loaded.key, Some(&loaded.bytes), loaded.row.encode());
    Ok(())
}

pub(crate) fn revoke_family(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeFamily,
) -> ApplyResult {
    command.check()?;

    // `rows.now` may be in the past, to find an ended login whose access tokens are still valid.
    let rows = outliving::revocable_rows(ctx, tenant)?;
    let loaded = super::load(rows, command.family)?;
    let as_of = rows.now;
    let Some(loaded) = loaded.filter(|loaded| loaded.liveness(as_of) != Liveness::Gone) else {
        return Ok(Success::NothingToRevoke);
    };

    let mut cause = RevocationCause::Family;
    // The caller may report that it has detected a token theft itself. `origin` is then the device
    // and IP address from which the token was reused.
    if let Some(origin) = &command.reused_from
        && needs_revocation(rows, ctx.level, command.family, &loaded)?
    {
        let row = &loaded.row;
        let reuse = theft::describe(origin, row.device.as_ref(), row.ip.as_deref());
        row.emit_reuse(ctx, &tenant.id, command.family, &reuse, origin);
        cause = RevocationCause::Reuse;
    }

    let revocation = ctx.revocation(cause, command.reason.clone());
    revoke_loaded(ctx, tenant, as_of, command.family, loaded, revocation)
}

/// Revokes the family of a refresh token (RFC 7009). Any authentic token of the family will do,
/// even a spent one. A token of another client is refused, without revealing anything about its
/// family.
pub(crate) fn revoke_token(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeToken,
) -> ApplyResult {
    // `rows.now` may be in the past, to find an ended login whose access tokens are still valid.
    let rows = outliving::revocable_rows(ctx, tenant)?;
    let token_lookup = opaque::resolve(rows, &command.token)?;
    let as_of = rows.now;
    let Some((token, loaded)) = token_lookup else {
        // The token may be imported later, so remember that it was revoked.
        if let PresentedRefreshToken::Opaque(digest) = command.token {
            import::remember_revoked(ctx, &tenant.id, digest)?;
        }
        return Ok(Success::NothingToRevoke);
    };

    let family = token.family;
    if loaded.liveness(as_of) == Liveness::Gone {
        return Ok(Success::NothingToRevoke);
    }

    if command.client != loaded.row.client {
        let presented_client = command.client.clone();
        ctx.event(
            &tenant.id,
            Some(family),
            EventKind::ClientMismatch { presented: presented_client },
        );
        return Err(Refusal::ClientMismatch.into());
    }

    match loaded.row.locate(&token) {
        ChainLocation::Head | ChainLocation::Ring(_) => {}
        // The row has no digest for this token, so only its MAC authenticates it. With a
        // compromised key, the token could be forged.
        ChainLocation::Older | ChainLocation::Foreign if tenant.is_compromised(token.kid) => {
            return Ok(Success::NothingToRevoke);
        }
        ChainLocation::Older => {}
        // The MAC is valid, but the token is not in the stored chain. Report the inconsistency, and
        // still revoke the family as the client requested.
        ChainLocation::Foreign => {
            let presented_generation = token.generation;
            let newest_generation = loaded.row.head.generation;
            ctx.event(
                &tenant.id,
                Some(family),
                EventKind::Integrity { presented: presented_generation, head: newest_generation },
            );
        }
    }

    let reason = None;
    let revocation = ctx.revocation(RevocationCause::Token, reason);
    revoke_loaded(ctx, tenant, as_of, family, loaded, revocation)
}

/// Revokes a family that the caller has already loaded. `as_of` is the time at which the family's
/// state is evaluated, which may be in the past: see [`outliving::revocable_rows`].
fn revoke_loaded(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    as_of: UnixMs,
    family: FamilyId,
    mut loaded: LoadedFamily,
    revocation: RevokedBy,
) -> ApplyResult {
    let is_already_revoked =
        !needs_revocation(tenant.rows(ctx.tables, as_of), ctx.level, family, &loaded)?;
    if is_already_revoked {
        notify_views(ctx, &tenant.id, family, loaded, revocation)?;
    } else {
        mark_revoked(ctx, &tenant.id, family, &mut loaded, revocation);
    }
    Ok(Success::Revoked { already: is_already_revoked })
}

/// Returns whether a revocation still has to mark this family as revoked. Besides active families,
/// that applies to:
///
/// - A suspended family, because it could be resumed.
/// - An expired family, including one whose session or parent expired. A request that began before
///   the expiry may still use the family, and its access tokens may outlive it.
pub(crate) fn needs_revocation(
    rows: TenantRows<'_>,
    level: Level,
    family: FamilyId,
    loaded: &LoadedFamily,
) -> RowsResult<bool> {
    Ok(match loaded.liveness(rows.now) {
        Liveness::Gone => false,
        Liveness::Revoked(first_revocation) => {
            let has_lasting_revocations = level >= Level::OF_LASTING_REVOCATIONS;
            // If what first ended the family was only the expiry of its session or parent, the
            // family still needs to be revoked, unless a real revocation has followed.
            has_lasting_revocations
                && first_revocation.is_expiry()
                && super::find_revocation(rows, family)?.is_none()
        }
        Liveness::Active | Liveness::Suspended(_) | Liveness::Expired { .. } => true,
    })
}
