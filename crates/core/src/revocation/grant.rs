//! Revokes a grant: all records and families that belong to it, and what is later created from
//! older ones.
//!
//! Like every cutoff, this is one row. In addition, the few families of the grant are revoked
//! individually. So watchers of revocations receive an event for each family, and need not know
//! about grants. If the families are so large that the budget doesn't last, the remaining ones get
//! only their event: the cutoff revokes them all the same.

use std::sync::Arc;

use super::liveness::Liveness;
use super::spared::Spared;
use super::{Cutoff, outliving};
use crate::codec::read_row;
use crate::command::{Except, RevokeGrant};
use crate::context::Context;
use crate::error::Outcome;
use crate::family::{self, index};
use crate::ids::{GrantId, Position};
use crate::limits;
use crate::reply::{Done, EventKind, RevocationCause, RevokedWhere};
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::Tenant;

/// `RevokeGrant`.
pub(crate) fn revoke(ctx: &mut Context<'_>, tenant: &Tenant, command: &RevokeGrant) -> Outcome {
    command.check()?;
    end(ctx, tenant, &command.grant, command.reason.as_ref(), RevocationCause::Cutoff)?;
    let predicate = false;
    let kept = Except::default();
    Ok(Done::RevokedWhere(Box::new(RevokedWhere { predicate, kept })))
}

/// Revokes the grant of a code that was presented again, unless the grant was already revoked since
/// the code was created. What belongs to the grant now was created after that revocation. A caller
/// with a spent code must not be able to revoke it again and again.
pub(crate) fn end_since(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    grant: &GrantId,
    origin: Position,
) -> RowsResult<()> {
    let cutoff: Option<Cutoff> = read_row(ctx.tables, &keys::grant_cut(&tenant.id, grant))?;
    if cutoff.is_some_and(|cutoff| cutoff.position > origin) {
        return Ok(());
    }
    end(ctx, tenant, grant, None, RevocationCause::CodeReplay)
}

/// Revokes a grant. `cause` is the cause that its families report.
fn end(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    grant: &GrantId,
    reason: Option<&Arc<str>>,
    cause: RevocationCause,
) -> RowsResult<()> {
    let index = keys::family_index(&tenant.id, keys::index::GRANT, &[grant.as_str()]);
    let then = outliving::revocable(ctx, tenant)?.now;
    for found in index::scan(ctx.tables, &index, None, limits::GRANT_FAMILIES_MAX)? {
        if ctx.tables.is_spent() {
            ctx.event(&tenant.id, Some(found.family), EventKind::FamilyRevoked { cause });
            continue;
        }
        let rows = tenant.rows(ctx.tables, then);
        let loaded = family::load(rows, found.family)?;
        let Some(mut loaded) = loaded.filter(|loaded| loaded.row.created == found.created) else {
            continue;
        };
        let by = ctx.kills(cause, reason.cloned());
        if family::revoke::is_left(rows, ctx.level, found.family, &loaded)? {
            family::revoke::kill(ctx, &tenant.id, found.family, &mut loaded, by);
        } else if loaded.liveness(then, then) != Liveness::Gone {
            family::revoke::tell_views(ctx, &tenant.id, found.family, loaded, by)?;
        }
    }
    super::put(ctx, tenant, keys::grant_cut(&tenant.id, grant), reason, Spared::default())
}
