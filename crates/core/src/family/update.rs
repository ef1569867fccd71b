//! `UpdateFamily`: changes the attributes, payload or grace period of a refresh token family, if
//! the family still has the expected version. Rotations don't change the version, so a client that
//! refreshes its token can't make an administrator's update fail.

use crate::command::{RequestName, UpdateFamily};
use crate::context::Context;
use crate::error::ApplyResult;
use crate::reply::{Refusal, Success};
use crate::tenant::Tenant;

pub(crate) fn update(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    command: &UpdateFamily,
) -> ApplyResult {
    command.check()?;

    let loaded = super::load(ctx.tenant_rows(tenant), command.family)?;
    let mut loaded = loaded.ok_or(Refusal::NotFound)?;
    let requested_at = ctx.now.minus(request.age);
    loaded.liveness_for_request(ctx.now, requested_at).require_active()?;

    let row = &mut loaded.row;
    Refusal::check_version(Some(command.version), row.version)?;

    // The seal is the encrypted newest token, which is kept for retries of its rotation. Erase an
    // expired seal first, so that a longer grace period can't make it valid again.
    super::grace::erase_old_seal(ctx.tenant_rows(tenant), command.family, row)?;

    row.version += 1;
    row.updated = ctx.position;
    if let Some(attributes) = &command.attributes {
        row.attributes = attributes.clone();
    }
    if let Some(payload) = &command.payload {
        row.payload = payload.clone();
    }
    if let Some(grace) = command.grace {
        row.grace = grace;
    }

    row.assert_invariants();
    let version = row.version;
    ctx.put(loaded.key, Some(&loaded.bytes), row.encode());
    Ok(Success::FamilyUpdated { version })
}
