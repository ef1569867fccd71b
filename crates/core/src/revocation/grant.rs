//! Revokes a grant: all its records and families, and anything later derived from them.
//!
//! The revocation is a single cutoff row. In addition, each of the grant's few families is marked
//! as revoked, so watchers receive an event for each family and need not know about grants. If
//! large family rows exhaust the budget, the remaining families get an event but are not marked.
//! The cutoff revokes them nevertheless.

use std::sync::Arc;

use super::liveness::Liveness;
use super::spared::SparedLogins;
use super::{Cutoff, outliving};
use crate::codec::read_row;
use crate::command::{Except, RevokeGrant};
use crate::context::Context;
use crate::error::ApplyResult;
use crate::family::{self, index};
use crate::ids::{GrantId, Position};
use crate::limits;
use crate::reply::{EventKind, RevocationCause, RevokedWhere, Success};
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::Tenant;

/// Applies `RevokeGrant`. The reply is that of a `RevokeWhere` cutoff without exceptions.
pub(crate) fn revoke(ctx: &mut Context<'_>, tenant: &Tenant, command: &RevokeGrant) -> ApplyResult {
    command.check()?;
    revoke_with_cause(
        ctx,
        tenant,
        &command.grant,
        command.reason.as_ref(),
        RevocationCause::Cutoff,
    )?;

    let predicate = false;
    let kept = Except::default();
    Ok(Success::RevokedWhere(Box::new(RevokedWhere { predicate, kept })))
}

/// Revokes the grant of a replayed authorization code, which dates from log position `code_origin`.
///
/// Does nothing if the grant was already revoked after that point. The grant's current logins are
/// then unrelated to the code, and replaying a spent code must not revoke them again and again.
///
/// ```text
///  position 10  the code is issued, and then consumed
///  position 20  the code is replayed        the grant is revoked
///  position 30  a new login uses the grant
///  position 40  the code is replayed again  nothing happens: the cutoff at 20 is after 10
/// ```
pub(crate) fn revoke_for_replay(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    grant: &GrantId,
    code_origin: Position,
) -> RowsResult<()> {
    let cutoff: Option<Cutoff> = read_row(ctx.tables, &keys::grant_cut(&tenant.id, grant))?;
    if cutoff.is_some_and(|cutoff| cutoff.position > code_origin) {
        return Ok(());
    }
    let reason = None;
    revoke_with_cause(ctx, tenant, grant, reason, RevocationCause::CodeReplay)
}

/// Revokes a grant. `cause` is the cause that its families report.
fn revoke_with_cause(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    grant: &GrantId,
    reason: Option<&Arc<str>>,
    cause: RevocationCause,
) -> RowsResult<()> {
    let index_prefix = keys::family_index(&tenant.id, keys::index::GRANT, &[grant.as_str()]);
    // A family past its retention may still have valid access tokens. `as_of` is early enough that
    // such families don't count as gone.
    let as_of = outliving::revocable_rows(ctx, tenant)?.now;

    let after = None;
    for entry in index::scan(ctx.tables, &index_prefix, after, limits::GRANT_FAMILIES_MAX)? {
        if ctx.tables.is_spent() {
            ctx.event(&tenant.id, Some(entry.family), EventKind::FamilyRevoked { cause });
            continue;
        }

        // Skip an outdated index entry, whose family is gone or whose id has been reused.
        let rows = tenant.rows(ctx.tables, as_of);
        let loaded_family = family::load(rows, entry.family)?;
        let Some(mut loaded) = loaded_family.filter(|loaded| loaded.row.created == entry.created)
        else {
            continue;
        };

        let revocation = ctx.revocation(cause, reason.cloned());
        if family::revoke::needs_revocation(rows, ctx.level, entry.family, &loaded)? {
            family::revoke::mark_revoked(ctx, &tenant.id, entry.family, &mut loaded, revocation);
        } else if loaded.liveness(as_of) != Liveness::Gone {
            family::revoke::notify_views(ctx, &tenant.id, entry.family, loaded, revocation)?;
        }
    }

    super::put(ctx, tenant, keys::grant_cut(&tenant.id, grant), reason, SparedLogins::default())
}
