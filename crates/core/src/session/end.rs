//! `EndSession`: logs a user out. It writes one row, which ends the session and revokes everything
//! that is bound to it. Returns the clients to notify (OpenID Connect Back-Channel Logout 1.0).
//!
//! The logout also enters the *feed*, the tenant's ordered list of revocations. The feed updates
//! *views* (resource servers' local copies of it) and the receivers of logout events.

use super::index;
use crate::codec::encode;
use crate::command::EndSession;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::Outcome;
use crate::ids::{SessionId, TenantId};
use crate::limits;
use crate::reply::{Done, EventKind, RevocationCause, SessionEnded};
use crate::revocation::feed::Change;
use crate::revocation::liveness::Liveness;
use crate::revocation::{ended, outliving};
use crate::tables::RowsResult;
use crate::tenant::Tenant;

pub(crate) fn end(ctx: &mut Context<'_>, tenant: &Tenant, command: &EndSession) -> Outcome {
    let id = &tenant.id;
    command.check()?;

    // `rows.now` may be in the past, to find an ended login whose access tokens are still valid.
    let rows = outliving::revocable_rows(ctx, tenant)?;
    let loaded_session = super::load(rows, &command.session)?;
    let Some(mut loaded) = loaded_session else { return Ok(Done::NothingToRevoke) };
    if loaded.liveness(rows.now) == Liveness::Gone {
        return Ok(Done::NothingToRevoke);
    }

    let clients_max = limits::NOTIFIED_CLIENTS_MAX;
    let cursor = None;
    let (clients, more) =
        index::clients(ctx.tables, id, &command.session, loaded.row.created, cursor, clients_max)?;

    // A suspended session doesn't count as already ended, because the suspension can be lifted.
    let ended_by = loaded.ended(ctx.now);
    let already = ended_by.is_some();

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
    let is_first_revocation = !already || has_only_expired;

    // If a device's cutoff ended the session, views may have missed that, because they don't know a
    // session's device. They must then be notified even though the session has already ended,
    // unless its own row is already marked as revoked.
    let is_new_to_views = ctx.level >= Level::OF_INDIRECT_ENDS
        && loaded.row.device.is_some()
        && loaded.row.own_revocation.is_none();
    if is_first_revocation || is_new_to_views {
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
            ctx.event(id, no_family, EventKind::SessionEnded { session, subject });
        } else {
            notify_views(ctx, id, session)?;
        }
    }

    Ok(Done::SessionEnded(SessionEnded { already, clients, more }))
}

/// Adds an already ended session to the feed for views. Stream receivers are not notified again.
fn notify_views(ctx: &mut Context<'_>, id: &TenantId, session: SessionId) -> RowsResult<()> {
    if ended::has_streams(ctx, id)? {
        ended::record_already_notified(ctx, id);
    }
    ctx.changes.push((id.clone(), Change::SessionEnded { session }));
    Ok(())
}
