//! `EndSession`: logs a user out. It marks the rows of the session and its continuations, which
//! revokes everything that is bound to them. Returns the clients to notify (OpenID Connect
//! Back-Channel Logout 1.0).
//!
//! The logout also enters the *feed*, the tenant's ordered list of revocations. The feed updates
//! *views* (resource servers' local copies of it) and the receivers of logout events.

use super::{continuation, index};
use crate::codec::encode;
use crate::command::EndSession;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::{SessionId, TenantId};
use crate::limits;
use crate::reply::{EventKind, RevocationCause, SessionEnded, Success};
use crate::revocation::feed::Change;
use crate::revocation::liveness::Liveness;
use crate::revocation::{ended, outliving};
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::Tenant;

pub(crate) fn end(ctx: &mut Context<'_>, tenant: &Tenant, command: &EndSession) -> ApplyResult {
    let tenant_id = &tenant.id;
    command.check()?;

    // `rows.now` may be in the past, to find an ended login whose access tokens are still valid.
    let rows = outliving::revocable_rows(ctx, tenant)?;
    let loaded_session = super::load(rows, &command.session)?;
    let Some(mut loaded) = loaded_session else { return Ok(Success::NothingToRevoke) };
    if loaded.liveness(rows.now) == Liveness::Gone {
        return Ok(Success::NothingToRevoke);
    }

    let clients_max = limits::NOTIFIED_CLIENTS_MAX;
    let cursor = None;
    let (clients, has_more_clients) = index::clients(
        ctx.tables,
        tenant_id,
        &command.session,
        loaded.row.created,
        cursor,
        clients_max,
    )?;

    // A suspended session doesn't count as already ended, because the suspension can be lifted.
    let ended_by = loaded.ended(ctx.now);
    let had_already_ended = ended_by.is_some();

    // A session that has only expired must still be revoked, because its access tokens may outlive
    // it.
    let has_only_expired = ctx.level >= Level::OF_LASTING_REVOCATIONS
        && ended_by.is_some_and(|by| by.is_expiry())
        && super::permanent_revocation(
            ctx.tenant_rows(tenant),
            &command.session,
            loaded.row.created,
        )?
        .is_none();
    let is_first_revocation = !had_already_ended || has_only_expired;

    // Views don't know a session's device, so they may miss that revoking the device has ended the
    // session. Notify them now, unless the session's own row is already marked as revoked.
    let views_may_have_missed_end = ctx.level >= Level::OF_INDIRECT_ENDS
        && loaded.row.device.is_some()
        && loaded.row.own_revocation.is_none();
    if is_first_revocation || views_may_have_missed_end {
        assert!(
            loaded.row.own_revocation.is_none(),
            "a session's row is marked as revoked only once"
        );
        loaded.row.own_revocation =
            Some(ctx.revocation(RevocationCause::Session, command.reason.clone()));
        let session = command.session.clone();
        let subject = loaded.row.subject.clone();
        ctx.put(loaded.key, Some(&loaded.bytes), encode(&loaded.row));

        if is_first_revocation {
            let no_family = None;
            ctx.event(tenant_id, no_family, EventKind::SessionEnded { session, subject });
            end_continuations(ctx, tenant, command)?;
        } else {
            notify_views(ctx, tenant_id, session)?;
        }
    }

    Ok(Success::SessionEnded(SessionEnded {
        already: had_already_ended,
        clients,
        more: has_more_clients,
    }))
}

/// Ends the sessions that continue the ended one. They would outlive the row that records its end.
fn end_continuations(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &EndSession,
) -> RowsResult<()> {
    for (session, mut row) in continuation::find_active(ctx.tenant_rows(tenant), &command.session)?
    {
        row.own_revocation = Some(ctx.revocation(RevocationCause::Session, command.reason.clone()));
        ctx.write(keys::session(&tenant.id, &session), &row)?;
        let no_family = None;
        ctx.event(&tenant.id, no_family, EventKind::SessionEnded { session, subject: row.subject });
    }
    Ok(())
}

/// Adds an already ended session to the feed for views. Stream receivers are not notified again.
fn notify_views(ctx: &mut Context<'_>, tenant_id: &TenantId, session: SessionId) -> RowsResult<()> {
    if ended::has_streams(ctx, tenant_id)? {
        ended::record_already_notified(ctx, tenant_id);
    }
    ctx.changes.push((tenant_id.clone(), Change::SessionEnded { session }));
    Ok(())
}
