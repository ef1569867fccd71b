//! `TouchSession`: restarts the idle lifetime after the user was active. It may also change the
//! session's attributes and payload, by compare-and-set on its version.
//!
//! A touch alone does not change the version, so an active user can't make an administrator's
//! conditional update fail. Adding a client or recording a new authentication keeps the version,
//! too, because neither change depends on values that the caller read before.

use super::index;
use crate::codec::encode;
use crate::command::TouchSession;
use crate::context::Context;
use crate::error::ApplyResult;
use crate::reply::{Refusal, SessionTouched, Success};
use crate::tenant::Tenant;

pub(crate) fn touch(ctx: &mut Context<'_>, tenant: &Tenant, command: &TouchSession) -> ApplyResult {
    command.check()?;
    let loaded_session = super::load(ctx.tenant_rows(tenant), &command.session)?;
    let mut loaded_session = loaded_session.ok_or(Refusal::NotFound)?;
    loaded_session.liveness(ctx.now).require_active()?;

    let row = &mut loaded_session.row;
    Refusal::check_version(command.version, row.version)?;
    if command.attributes.is_some() || command.payload.is_some() {
        row.version += 1;
        row.updated = ctx.position;
    }

    if let Some(attributes) = &command.attributes {
        row.attributes = attributes.clone();
    }
    if let Some(payload) = &command.payload {
        row.payload = payload.clone();
    }
    if let Some(proof) = &command.proof {
        row.proof = Some(super::resolve_proof(ctx, proof)?);
    }
    if let Some(client) = &command.client {
        index::add_client(ctx, &tenant.id, &command.session, row, client)?;
    }

    row.touched_at = ctx.now;
    row.idle_expires_at = ctx.now.plus(row.idle).min(row.expires_at);
    row.check();

    let version = row.version;
    let idle_expires_at = row.idle_expires_at;
    ctx.put(loaded_session.key, Some(&loaded_session.bytes), encode(row));
    Ok(Success::SessionTouched(SessionTouched { version, idle_expires_at }))
}
