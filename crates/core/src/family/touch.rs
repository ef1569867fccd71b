//! `Touch`: the client confirms that it has received its newest token. After
//! [`limits::SUCCESSOR_SETTLE_TIME`], the rotation that issued this token can no longer be
//! replayed: presenting the previous token again doesn't return it.
//!
//! Only the first confirmation of a token is stored. The command is therefore idempotent, and its
//! reply is not cached.
//!
//! With `undelivered`, an authorization server reports the opposite: it has rotated the token, and
//! then failed to respond. The spent token's grace period, in which it may be presented again, then
//! lasts until its successor is used. A node makes the same report for a rotation that it has
//! failed to answer, under that rotation's request id.

use crate::command::{RequestName, Touch};
use crate::context::Context;
use crate::error::ApplyResult;
use crate::ids::FamilyId;
#[cfg(doc)]
use crate::limits;
use crate::reply::{EventKind, Refusal, Success};
use crate::tenant::Tenant;

use super::{ChainLocation, LoadedFamily, grace, opaque};

pub(crate) fn touch(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    command: &Touch,
) -> ApplyResult {
    let token_lookup = opaque::resolve(ctx.tenant_rows(tenant), &command.token)?;
    let (token, mut loaded) = token_lookup.ok_or(Refusal::NotFound)?;
    let presented_at = ctx.now.minus(request.age);
    loaded.liveness_for_request(ctx.now, presented_at).require_active()?;

    let newest_generation = loaded.row.head.generation;
    // Anybody can make a node fail, so its report counts only for the request that spent the token.
    let is_reporter_trusted = !command.only_own_rotation
        || loaded.row.ring.first().is_some_and(|spent| spent.request == request.id);
    // `Head` is the newest token, and `Ring(0)` its predecessor. Other `Ring` tokens and `Older`
    // ones were spent earlier. A `Foreign` token doesn't match the family's stored tokens.
    match loaded.row.locate(&token) {
        ChainLocation::Foreign => {
            let presented_generation = token.generation;
            ctx.event(
                &tenant.id,
                Some(token.family),
                EventKind::Integrity { presented: presented_generation, head: newest_generation },
            );
            Err(Refusal::Integrity { head: newest_generation }.into())
        }
        ChainLocation::Ring(0) if command.undelivered && is_reporter_trusted => {
            mark_undelivered(ctx, tenant, token.family, loaded)
        }
        // The rotation never happened, so the OAuth client can simply repeat it.
        ChainLocation::Head if command.undelivered => Ok(Success::Touched),
        ChainLocation::Ring(_) | ChainLocation::Older => {
            Ok(Success::Superseded { head: newest_generation })
        }
        ChainLocation::Head => {
            if loaded.row.head.confirmed_at.is_none() {
                loaded.row.head.confirmed_at = Some(ctx.now);
                // The row is written in any case, so it doesn't matter whether this changes it.
                grace::erase_old_seal(ctx.tenant_rows(tenant), token.family, &mut loaded.row)?;
                ctx.put(loaded.key, Some(&loaded.bytes), loaded.row.encode());
            }
            Ok(Success::Touched)
        }
    }
}

/// Extends the grace of the last spent token until its successor is used. Changes nothing if the
/// family has no grace, or if the successor was confirmed or can't be replayed any more.
fn mark_undelivered(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    family: FamilyId,
    mut loaded: LoadedFamily,
) -> ApplyResult {
    let row = &mut loaded.row;
    let grace_start = grace::effective_start(ctx.tenant_rows(tenant), family, row)?;
    let has_grace = row.grace.time().0 > 0 || row.grace.is_until_used();
    let is_replayable = row.replayable_seal(grace_start, ctx.now).is_some();
    if !has_grace || !is_replayable || row.head.confirmed_at.is_some() {
        return Ok(Success::Superseded { head: row.head.generation });
    }

    if !row.is_grace_until_used() {
        row.links.is_undelivered = true;
        ctx.put(loaded.key, Some(&loaded.bytes), row.encode());
    }
    Ok(Success::Touched)
}
