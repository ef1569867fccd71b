//! Processes one login during a report, which is a scan that adds ended logins to the revocation
//! feed. The login's current state is always read, so an outdated index entry can't cause an active
//! login to be reported as ended.
//!
//! A login is a session or a token family. A report serves one of two audiences:
//!
//! - *Views* are the resource servers' local copies of the revocations. They only need the logins
//!   whose revocation they can't infer from an access token's claims.
//! - *Receivers* get Shared Signals events or back-channel logouts, and need each login's id.
//!
//! A login is revoked either in its own row (the field `own_revocation`), which has already
//! produced a feed entry, or indirectly, such as by a *cutoff*: one row that revokes all older
//! logins of a subject, client or device. Only indirect revocations are reported here.

use super::{PendingReport, Purpose};
use crate::codec::read_row;
use crate::command::Suspendable;
use crate::context::{Context, clock};
use crate::family::{self, FamilyRow};
use crate::ids::{FamilyId, SessionId, TenantId, UnixMs};
use crate::reply::RevokedBy;
use crate::revocation::exchange::{self, TokenExchangeRow};
use crate::revocation::feed::{Change, Ended};
use crate::revocation::roots::Roots;
use crate::revocation::{self, ended};
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};
use crate::{limits, session};

/// Adds one login to the revocation feed if `report` is responsible for the login's revocation.
/// `key` is the row key of the login, or of an index entry that refers to the login.
pub(super) fn visit_login(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    key: &[u8],
) -> RowsResult<()> {
    let Some(login) = parse_login(&report.prefix, key) else { return Ok(()) };
    match report.purpose {
        Purpose::Views | Purpose::Backfill => match login {
            LoginId::Session(session) => report_session_to_views(ctx, tenant, report, session),
            LoginId::Family(family) => report_family_to_views(ctx, tenant, report, family),
        },
        Purpose::Logouts | Purpose::Events => match login {
            LoginId::Session(session) => report_session_to_receivers(ctx, tenant, report, session),
            LoginId::Family(family) => report_family_to_receivers(ctx, tenant, report, family),
        },
    }
}

/// The login that a scanned row refers to.
enum LoginId {
    Session(SessionId),
    Family(FamilyId),
}

/// Parses the login's id from a row key that was found under `prefix`.
fn parse_login(prefix: &[u8], key: &[u8]) -> Option<LoginId> {
    let row_kind = key[0];
    match row_kind {
        kind::SESSION => keys::parse_session(key).map(LoginId::Session),
        kind::SESSION_INDEX | kind::DEVICE_SESSION => {
            let name = keys::parse_session_entry(prefix, key)?;
            SessionId::new(name).ok().map(LoginId::Session)
        }
        _ => {
            let family = FamilyId(*key.last_chunk().expect("the key ends with a family id"));
            Some(LoginId::Family(family))
        }
    }
}

/// Returns whether a login is revoked by a cutoff that views can match against a token's claims.
/// The claims contain neither the device nor the grant, so those roots are ignored.
fn is_cutoff_visible_in_claims(rows: TenantRows<'_>, roots: Roots<'_>) -> RowsResult<bool> {
    Ok(revocation::find_cutoff(rows, &Roots { device: None, grant: None, ..roots })?.is_some())
}

/// Returns whether the backfill after an upgrade can skip a login, because the login ended so long
/// ago that its access tokens have expired. Always `false` for other scans.
fn can_backfill_skip(
    ctx: &Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    ended_at: UnixMs,
) -> RowsResult<bool> {
    let tokens_expired_at = tenant.tokens_expired_at(ended_at.plus(limits::REQUEST_TTL));
    Ok(report.purpose == Purpose::Backfill && tokens_expired_at <= clock::earliest_time(ctx)?)
}

/// Adds a change to the feed. If `already_notified` is set, the change is flagged so that it
/// reaches views but causes no duplicate event for stream receivers.
fn push_change(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    change: Change,
    already_notified: bool,
) -> RowsResult<()> {
    if already_notified && ended::has_streams(ctx, tenant_id)? {
        ended::record_already_notified(ctx, tenant_id);
    }
    ctx.changes.push((tenant_id.clone(), change));
    Ok(())
}

/// Adds a session to the revocation feed if it was revoked through its device. Views need this
/// entry because they don't know a session's device.
fn report_session_to_views(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    session: SessionId,
) -> RowsResult<()> {
    let key = keys::session(&tenant.id, &session);
    let Some(bytes) = ctx.tables.get(&key)? else { return Ok(()) };
    let mut row = session::read(tenant, &session, &bytes)?;

    // A revocation in the session's own row already has a feed entry. Without a device, every
    // cutoff that applies to the session can be matched against a token's claims.
    if row.own_revocation.is_some() || row.device.is_none() {
        return Ok(());
    }

    if report.purpose == Purpose::Backfill {
        session::devices::insert(ctx, &tenant.id, &session, &row)?;
    }

    let rows = ctx.tenant_rows(tenant);
    let Some(revoked_by) = revocation::find_cutoff(rows, &row.roots(&session))? else {
        return Ok(());
    };
    if !report.covers(revoked_by.position)
        || is_cutoff_visible_in_claims(rows, row.roots(&session))?
        || can_backfill_skip(ctx, tenant, report, revoked_by.at.min(row.idle_expires_at))?
    {
        return Ok(());
    }

    // If the session had already expired, store the revocation in its row. That keeps its id from
    // being reused while views still deny the id.
    if row.idle_expires_at < revoked_by.at {
        row.own_revocation = Some(revoked_by);
        ctx.write(key, &row)?;
    }

    // A separate report notifies stream receivers that the session has ended.
    let already_notified = true;
    push_change(ctx, &tenant.id, Change::SessionEnded { session }, already_notified)
}

/// Adds a family to the feed if it was revoked through its device or an ancestor, or suspended or
/// resumed through an ancestor. Views can't detect these cases from a token's claims.
fn report_family_to_views(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    family: FamilyId,
) -> RowsResult<()> {
    let tenant_id = &tenant.id;
    let key = keys::family(tenant_id, family);
    let Some(bytes) = ctx.tables.get(&key)? else { return Ok(()) };
    let mut row = family::read(tenant, family, &bytes)?;

    // There is nothing to report if the family itself is revoked, or if it has neither a device nor
    // a parent.
    if row.own_revocation.is_some() || (row.device.is_none() && row.links.parent.is_none()) {
        return exchange::remove(ctx, tenant_id, family, &row);
    }

    if report.purpose == Purpose::Backfill {
        exchange::insert(ctx, tenant_id, family, &row)?;
    }

    let exchange: Option<TokenExchangeRow> =
        read_row(ctx.tables, &exchange::key(tenant_id, family))?;
    let Some(revoked_by) = family::find_revocation(ctx.tenant_rows(tenant), family)? else {
        // The family is not revoked, but an ancestor may have been suspended or resumed.
        if let Some(exchange) = exchange {
            report_suspension(ctx, tenant, family, &row, exchange)?;
        }
        return Ok(());
    };

    // A family from a token exchange loses its `TokenExchangeRow` when its revocation is reported.
    // So if that row still exists, the revocation has not been reported yet.
    let is_exchanged = row.links.parent.is_some();
    let is_unreported =
        if is_exchanged { exchange.is_some() } else { report.covers(revoked_by.position) };
    exchange::remove(ctx, tenant_id, family, &row)?;

    let rows = ctx.tenant_rows(tenant);
    if !is_unreported
        || is_cutoff_visible_in_claims(rows, row.roots(family))?
        || can_backfill_skip(ctx, tenant, report, revoked_by.at.min(row.idle_expires_at))?
    {
        return Ok(());
    }

    // If the family's session is revoked, the feed reports the session. That is enough for views,
    // because the family's access tokens contain the session id.
    if let Some(session) = &row.session
        && session::permanent_revocation(rows, session, row.created)?.is_some()
    {
        return Ok(());
    }

    // If a cutoff matches the family directly, stream receivers are notified through that cutoff.
    let already_notified = revocation::find_cutoff(rows, &row.roots(family))?.is_some();
    let change = Change::FamilyRevoked { family, cause: revoked_by.cause };

    // If the family had already expired, store the revocation in its row. That keeps its id from
    // being reused while views still deny the id.
    if row.idle_expires_at < revoked_by.at {
        row.mark_revoked(revoked_by);
        ctx.put(key, Some(&bytes), row.encode());
    }
    push_change(ctx, tenant_id, change, already_notified)
}

/// Reports that an exchanged family was suspended or resumed through an ancestor.
fn report_suspension(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    family: FamilyId,
    row: &FamilyRow,
    mut exchange: TokenExchangeRow,
) -> RowsResult<()> {
    let tenant_id = &tenant.id;
    let was_suspended = exchange.is_suspended;
    exchange.is_suspended = exchange::has_suspended_ancestor(ctx.tables, tenant_id, row)?;
    if exchange.is_suspended != was_suspended {
        ctx.write(exchange::key(tenant_id, family), &exchange)?;
    }

    let what = Suspendable::Family(family);
    if exchange.is_suspended {
        // Report the suspension even if it was reported before. The family may have been resumed in
        // between, and have issued new tokens.
        push_change(ctx, tenant_id, Change::Suspended { what }, was_suspended)?;
    } else if was_suspended && row.suspended.is_none() {
        ctx.changes.push((tenant_id.clone(), Change::Resumed { what }));
    }
    Ok(())
}

/// Returns whether `report` must list a login whose earliest revocation is `revoked_by`. Returns
/// `false` if `revoked_by` is the revocation stored in the login's own row (`row_revocation`),
/// because that revocation has already produced an event.
fn should_report(
    report: &PendingReport,
    revoked_by: Option<RevokedBy>,
    row_revocation: Option<&RevokedBy>,
) -> bool {
    let Some(revoked_by) = revoked_by else { return false };
    let has_own_event = row_revocation.is_some_and(|own| own.position == revoked_by.position);
    revoked_by.is_permanent() && report.covers(revoked_by.position) && !has_own_event
}

/// Lists a session for stream receivers if one of the report's revocations ended it.
fn report_session_to_receivers(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    session: SessionId,
) -> RowsResult<()> {
    let Some(loaded_session) = session::load(ctx.tenant_rows(tenant), &session)? else {
        return Ok(());
    };
    if should_report(
        report,
        loaded_session.ended(ctx.now),
        loaded_session.row.own_revocation.as_ref(),
    ) {
        append_to_listing(ctx, &tenant.id, report, |ended| ended.sessions.push(session));
    }
    Ok(())
}

/// Lists a family for stream receivers if one of the report's revocations ended it.
fn report_family_to_receivers(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    family: FamilyId,
) -> RowsResult<()> {
    let Some(loaded_family) = family::load(ctx.tenant_rows(tenant), family)? else { return Ok(()) };
    // Ignore a revocation that came after the family had expired.
    let revoked_by = loaded_family.revoked.filter(|by| by.at < loaded_family.row.idle_expires_at);
    if should_report(report, revoked_by, loaded_family.row.own_revocation.as_ref()) {
        append_to_listing(ctx, &tenant.id, report, |ended| ended.families.push(family));
    }
    Ok(())
}

/// Calls `add` to append a login to a list of ended logins, which stream receivers get through the
/// feed. Reuses the command's most recent list if it serves the same purpose and isn't full.
/// Otherwise starts a new list.
fn append_to_listing(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    report: &PendingReport,
    add: impl FnOnce(&mut Ended),
) {
    // `but_for_some` is the stored name for "the cutoff has exceptions".
    let has_exceptions = report.purpose == Purpose::Events;
    if let Some((_, Change::Ended(last_list))) = ctx.changes.last_mut()
        && last_list.but_for_some == has_exceptions
        && last_list.sessions.len() + last_list.families.len() < limits::ENDED_MAX
    {
        add(last_list);
        return;
    }

    let mut ended_logins = Ended { but_for_some: has_exceptions, ..Ended::default() };
    add(&mut ended_logins);
    ctx.changes.push((tenant_id.clone(), Change::Ended(Box::new(ended_logins))));
}
