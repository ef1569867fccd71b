//! `Touch`: the client confirms that it has received its newest token. After
//! [`limits::SUCCESSOR_SETTLE_TIME`], the rotation that issued this token can no longer be
//! replayed.
//!
//! Only the first confirmation of a token is stored. The command is therefore idempotent, and its
//! reply is not cached.

use crate::command::{RequestName, Touch};
use crate::context::Context;
use crate::error::Outcome;
#[cfg(doc)]
use crate::limits;
use crate::reply::{Done, EventKind, Refusal};
use crate::tenant::Tenant;

use super::{ChainLocation, grace, opaque};

pub(crate) fn touch(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    command: &Touch,
) -> Outcome {
    let token_lookup = opaque::resolve(ctx.tenant_rows(tenant), &command.token)?;
    let (token, mut loaded) = token_lookup.ok_or(Refusal::NotFound)?;
    let presented_at = ctx.now.minus(request.age);
    loaded.liveness(ctx.now, presented_at).require_active()?;

    let newest_generation = loaded.row.head.generation;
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
        ChainLocation::Ring(_) | ChainLocation::Older => {
            Ok(Done::Superseded { head: newest_generation })
        }
        ChainLocation::Head => {
            if loaded.row.head.confirmed_at.is_none() {
                loaded.row.head.confirmed_at = Some(ctx.now);
                grace::erase_old_seal(ctx.tenant_rows(tenant), token.family, &mut loaded.row)?;
                ctx.put(loaded.key, Some(&loaded.bytes), loaded.row.encode());
            }
            Ok(Done::Touched)
        }
    }
}
