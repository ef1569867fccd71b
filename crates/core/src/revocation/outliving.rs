//! Handles access tokens that outlive the retention of their login. Such a login must remain
//! revocable, and must stay revoked.
//!
//! Replies treat a family or session as unknown one [retention](limits::RETENTION) after it ends.
//! Its access tokens may last longer, and the login becomes active again if a clock jump is undone.
//!
//! | while its access tokens last | see |
//! |---|---|
//! | the sweep keeps its indexes and attributes, unless revoked directly | [`retained_until`] |
//! | revocations still find it | [`revocable_rows`] |
//! | a denial takes the place of its row if it was revoked | [`store_denial`] |
//! | no new login gets its id | [`is_id_reserved`] |
//!
//! A *denial* is an entry in the deny-list of access tokens. For example, a family is revoked on
//! Monday, and its last access token lasts until Friday. If the sweep removes the family's row on
//! Wednesday, it leaves a denial until Friday.

use crate::context::level::{self, Level};
use crate::context::{Context, clock, expiry};
use crate::ids::{Position, TenantId, UnixMs};
use crate::reply::RevokedBy;
use crate::revocation::denial::{self, DenyListEntry};
use crate::rows::keys::{self, Root};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};
use crate::{family, limits, session};

/// Returns the latest time at which a login can issue an access token. A delayed request may still
/// rotate a family after its expiry.
fn last_issued_at(ended_at: UnixMs) -> UnixMs {
    ended_at.plus(limits::REQUEST_TTL)
}

/// Returns the later of `ended_at` and the time of `revoked_by`, the revocation in the login's own
/// row. A login can be revoked after its expiry, to deny its remaining access tokens.
pub(crate) fn last_end(revoked_by: Option<&RevokedBy>, ended_at: UnixMs) -> UnixMs {
    revoked_by.map_or(ended_at, |by| by.at.max(ended_at))
}

/// Returns the time until which an ended login must be kept beyond its normal retention, because
/// its access tokens may still be valid. Returns `None` if the normal retention is enough.
///
/// `revoked_by` is the revocation stored in the login's own row. If that revocation came after
/// `ended_at`, the login is kept as long as resource servers remember the revocation, so that no
/// new login gets the same id.
pub(crate) fn retained_until(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    revoked_by: Option<&RevokedBy>,
    ended_at: UnixMs,
) -> RowsResult<Option<UnixMs>> {
    let was_revoked_directly = revoked_by.is_some_and(|by| by.at <= ended_at);
    if ctx.level < Level::OF_OUTLIVING_TOKENS
        || was_revoked_directly
        || !ended_at.passed(limits::RETENTION, ctx.now)
    {
        return Ok(None);
    }

    let Some(tenant) = ctx.tenant(tenant_id)? else { return Ok(None) };
    let last_token_issued_at = last_issued_at(last_end(revoked_by, ended_at));
    let until = tenant.tokens_expired_at(last_token_issued_at);
    Ok(if ctx.now < until { Some(until) } else { None })
}

/// Returns a reader of the tenant's rows in which a revocation finds every login whose access
/// tokens may still be valid, even a login that is past its retention. To achieve that, the
/// reader's `now` is moved into the past. It differs from the real time only if access tokens are
/// long-lived or the clock has jumped.
pub(crate) fn revocable_rows<'a>(
    ctx: &'a Context<'_>,
    tenant: &'a Tenant,
) -> RowsResult<TenantRows<'a>> {
    if ctx.level < Level::OF_OUTLIVING_TOKENS {
        return Ok(ctx.tenant_rows(tenant));
    }

    let earliest_time = clock::earliest_time(ctx)?;
    // Tokens from before `access_ttl_max` was lowered may outlive the current setting.
    let ttl = if earliest_time < tenant.older_tokens_until.plus(limits::ACCESS_SKEW) {
        limits::ACCESS_TTL_MAX
    } else {
        tenant.settings.access_ttl_max
    };

    // Logins that ended before `oldest_relevant_end` have no valid access tokens left. Choose the
    // reader's time so that all logins that ended later are still within their retention.
    let oldest_relevant_end =
        earliest_time.minus(ttl).minus(limits::ACCESS_SKEW).minus(limits::REQUEST_TTL);
    Ok(tenant.rows(ctx.tables, oldest_relevant_end.plus(limits::RETENTION).min(ctx.now)))
}

/// Returns whether a family or session id must not be reused yet. That is the case while access
/// tokens of an earlier login with this id may be valid, because they would be attributed to the
/// new login. `ended_at` is the [`last_end`] of the earlier login's row, if that still exists.
pub(crate) fn is_id_reserved(
    ctx: &Context<'_>,
    tenant: &Tenant,
    root: Root<'_>,
    ended_at: Option<UnixMs>,
) -> RowsResult<bool> {
    if ctx.level < Level::OF_OUTLIVING_TOKENS {
        return Ok(false);
    }
    if let Some(ended_at) = ended_at {
        return Ok(clock::earliest_time(ctx)? < tenant.tokens_expired_at(last_issued_at(ended_at)));
    }

    // Skip the deny-list lookup if access tokens expire sooner than an ended login's row is
    // removed, as is the case in most tenants.
    let may_be_denied = ctx.now < tenant.latest_token_expiry(ctx.now.minus(limits::RETENTION));
    if !may_be_denied {
        return Ok(false);
    }
    let key = keys::denied_root(&tenant.id, root);
    Ok(denial::in_force(ctx.tenant_rows(tenant), &key)?.is_some())
}

/// Computes the deny-list entry for the access tokens of a login that is past its retention.
/// `ended_at` is the login's expiry. Returns `None` if the login was not revoked, or if all its
/// access tokens have expired.
pub(crate) fn denial(
    rows: TenantRows<'_>,
    root: Root<'_>,
    ended_at: UnixMs,
) -> RowsResult<Option<DenyListEntry>> {
    let counts_late_rotations = level::in_force(rows.tables)? >= Level::OF_OUTLIVING_TOKENS;
    let last_token_issued_at =
        if counts_late_rotations { last_issued_at(ended_at) } else { ended_at };
    let tokens_expire_at = rows.tenant.tokens_expired_at(last_token_issued_at);
    if !denial::lasts_until_now(rows, tokens_expire_at)? {
        return Ok(None);
    }

    let revocation = match root {
        Root::Family(family) => family::find_revocation(rows, family)?,
        Root::Session(session) => {
            // Accept the session with this id, whenever it was created.
            let bound_at = Position(u64::MAX);
            session::permanent_revocation(rows, session, bound_at)?
        }
    };
    let Some(revoked_by) = revocation else { return Ok(None) };

    let until = rows.tenant.tokens_expired_at(revoked_by.at.min(last_token_issued_at));
    let denial = DenyListEntry { position: revoked_by.position, at: revoked_by.at, until };
    Ok(denial::lasts_until_now(rows, until)?.then_some(denial))
}

/// Stores a deny-list entry for a revoked family or session, so that its access tokens stay
/// revoked. Call it before the login's row is removed.
pub(crate) fn store_denial(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    root: Root<'_>,
    ended_at: UnixMs,
) -> RowsResult<()> {
    let Some(tenant) = ctx.tenant(tenant_id)? else { return Ok(()) };
    if ctx.level >= Level::OF_SIGNALS
        && let Some(denial) = denial(ctx.tenant_rows(&tenant), root, ended_at)?
    {
        expiry::write(ctx, keys::denied_root(tenant_id, root), &denial, denial.until)?;
    }
    Ok(())
}
