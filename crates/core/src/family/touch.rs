//! `Touch`: the client confirms that it received its newest token. The predecessor can be exchanged
//! for it for a moment longer ([`limits::SETTLE`]), and then no more.
//!
//! Only the first confirmation of a token is saved. A repetition changes nothing, so the reply need
//! not be remembered.

use crate::command::{RequestName, Touch};
use crate::context::Context;
use crate::error::Outcome;
#[cfg(doc)]
use crate::limits;
use crate::reply::{Done, EventKind, Refusal};
use crate::tenant::Tenant;

use super::{ChainPlace, grace, opaque};

pub(crate) fn touch(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    command: &Touch,
) -> Outcome {
    let found = opaque::resolve(ctx.rows_of(tenant), &command.token)?;
    let (token, mut loaded) = found.ok_or(Refusal::NotFound)?;
    let at = ctx.now.minus(request.age);
    loaded.liveness(ctx.now, at).alive()?;
    let head = loaded.row.head.generation;
    match loaded.row.place(&token) {
        ChainPlace::Foreign => {
            let presented = token.generation;
            ctx.event(&tenant.id, Some(token.family), EventKind::Integrity { presented, head });
            Err(Refusal::Integrity { head }.into())
        }
        ChainPlace::Ring(_) | ChainPlace::Older => Ok(Done::Superseded { head }),
        ChainPlace::Head => {
            if loaded.row.head.confirmed_at.is_none() {
                loaded.row.head.confirmed_at = Some(ctx.now);
                grace::erase_old_seal(ctx.rows_of(tenant), token.family, &mut loaded.row)?;
                ctx.put(loaded.key, Some(&loaded.bytes), loaded.row.encode());
            }
            Ok(Done::Touched)
        }
    }
}
