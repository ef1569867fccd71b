//! `CreateSession`: starts a session after a user signed in.
//!
//! The session counts as beginning at `authenticated_at`: the position in the log at which the
//! user's credentials were checked. If that is 10, and the user is revoked at 20, a creation at 30
//! is refused. A slow sign-in therefore can't escape a revocation.

use super::row::{SessionRow, next_visit};
use super::{devices, index};
use crate::command::CreateSession;
use crate::context::{Context, expiry};
use crate::error::ApplyResult;
use crate::reply::{Refusal, SessionCreated, Success};
use crate::request::admission;
use crate::revocation::roots::FirstRevocation;
use crate::revocation::{self, outliving, predicate, suspension};
use crate::rows::keys::{self, Root};
use crate::tenant::Tenant;

pub(crate) fn create(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &CreateSession,
) -> ApplyResult {
    command.check()?;
    admission::check_lifetime(command.lifetime, &tenant.settings)?;
    admission::check_authenticated_at(command.authenticated_at, ctx.position)?;

    let subject = Some(command.subject.as_str());
    let client = None;
    if let Some(cause) = suspension::suspended_by(ctx.tenant_rows(tenant), subject, client)? {
        return Err(Refusal::Suspended(cause).into());
    }

    let mut row = new_row(ctx, tenant, command);
    row.proof = command.proof.as_ref().map(|proof| super::resolve_proof(ctx, proof)).transpose()?;
    row.check();

    // Refuse the session if the user was revoked between the authentication and this command.
    let roots = row.roots(&command.session);
    let rows = ctx.tenant_rows(tenant);
    let fields = row.matched_fields(&command.session);
    let begun = row.authenticated_at;
    let mut first = FirstRevocation::new(ctx.level);
    first.search(|| revocation::find_cutoff(rows, &roots))?;
    first.search(|| predicate::find_for_login_in_progress(rows, begun, fields, &roots))?;
    first.refuse_if_found()?;

    // The id can be reused once an earlier session is past its retention and its access tokens have
    // expired. Its row may still exist, if the sweep has not removed it yet.
    let key = keys::session(&tenant.id, &command.session);
    let old_bytes = ctx.tables.get(&key)?;
    let old_session =
        old_bytes.as_ref().map(|bytes| super::read(tenant, &command.session, bytes)).transpose()?;
    let old_session_ended_at = old_session
        .as_ref()
        .map(|old| outliving::last_end(old.own_revocation.as_ref(), old.ends_at()));
    let is_old_session_retained =
        old_session.as_ref().is_some_and(|old| ctx.now < old.forgotten_at());
    if is_old_session_retained
        || outliving::is_id_reserved(
            ctx,
            tenant,
            Root::Session(&command.session),
            old_session_ended_at,
        )?
    {
        return Err(Refusal::AlreadyExists.into());
    }

    if let Some(old) = &old_session {
        devices::remove(ctx, &tenant.id, &command.session, old)?;
    }
    devices::insert(ctx, &tenant.id, &command.session, &row)?;
    // For a new row, this also schedules the sweep, which calls `session::visit`.
    expiry::put(ctx, key, old_bytes.as_ref(), &row, next_visit(&row, ctx.now))?;
    index::insert_entry(
        ctx,
        index::subject_entry_key(&tenant.id, &command.subject, &command.session),
        &row,
    )?;

    Ok(Success::SessionCreated(SessionCreated {
        expires_at: row.expires_at,
        idle_expires_at: row.idle_expires_at,
    }))
}

fn new_row(ctx: &Context<'_>, tenant: &Tenant, command: &CreateSession) -> SessionRow {
    let now = ctx.now;
    let settings = &tenant.settings;
    let expires_at = now.plus(command.lifetime.unwrap_or(settings.family_lifetime_max));
    let idle = command.idle.unwrap_or(settings.idle_default);

    SessionRow {
        idle_expires_at: now.plus(idle).min(expires_at),
        touched_at: now,
        own_revocation: None,
        version: 1,
        clients: 0,
        subject: command.subject.clone(),
        device: command.device.clone(),
        created: ctx.position,
        created_at: now,
        authenticated_at: command.authenticated_at.unwrap_or(ctx.position),
        expires_at,
        idle,
        updated: ctx.position,
        attributes: command.attributes.clone(),
        payload: command.payload.clone(),
        proof: None,
    }
}
