//! Processes one login for a report. Reads the login's current state, so an outdated index entry
//! never reports an active login as ended.

use super::{PendingReport, Purpose};
use crate::codec::read_row;
use crate::command::Suspendable;
use crate::context::{Context, clock};
use crate::family::{self, FamilyRow};
use crate::ids::{FamilyId, SessionId, TenantId, UnixMs};
use crate::reply::RevokedBy;
use crate::revocation::exchange::{self, Exchange};
use crate::revocation::feed::{Change, Ended};
use crate::revocation::roots::Roots;
use crate::revocation::{self, ended};
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};
use crate::{limits, session};

/// Visits the login that has this key, or to which the index entry with this key leads.
pub(super) fn visit_login(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    key: &[u8],
) -> RowsResult<()> {
    let is_for_views = matches!(report.purpose, Purpose::Views | Purpose::Backfill);
    let session = match key[0] {
        kind::SESSION => keys::parse_session(key),
        kind::SESSION_INDEX | kind::DEVICE_SESSION => {
            keys::parse_session_entry(&report.prefix, key)
                .and_then(|name| SessionId::new(name).ok())
        }
        _ => {
            let family = FamilyId(*key.last_chunk().expect("these keys end with a family"));
            let visit =
                if is_for_views { report_family_to_views } else { report_family_to_receivers };
            return visit(ctx, tenant, report, family);
        }
    };
    let visit = if is_for_views { report_session_to_views } else { report_session_to_receivers };
    session.map_or(Ok(()), |session| visit(ctx, tenant, report, session))
}

/// Returns whether a cutoff has ended a login by a name that all its access tokens contain.
fn is_cut_by_claims(rows: TenantRows<'_>, roots: Roots<'_>) -> RowsResult<bool> {
    Ok(revocation::find_cutoff(rows, &Roots { device: None, grant: None, ..roots })?.is_some())
}

/// Returns whether the backfill found a login that ended so long ago that its tokens have expired.
fn is_outdated(
    ctx: &Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    ended_at: UnixMs,
) -> RowsResult<bool> {
    let tokens_end = tenant.tokens_expired_at(ended_at.plus(limits::REQUEST_TTL));
    Ok(report.purpose == Purpose::Backfill && tokens_end <= clock::earliest_time(ctx)?)
}

/// Adds a change to the feed. Receivers get no event for it if they already have one.
fn push_change(
    ctx: &mut Context<'_>,
    id: &TenantId,
    change: Change,
    already_notified: bool,
) -> RowsResult<()> {
    if already_notified && ended::has_streams(ctx, id)? {
        ended::record_already_ended(ctx, id, true);
    }
    ctx.changes.push((id.clone(), change));
    Ok(())
}

fn report_session_to_views(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    session: SessionId,
) -> RowsResult<()> {
    let key = keys::session(&tenant.id, &session);
    let Some(bytes) = ctx.tables.get(&key)? else { return Ok(()) };
    let mut row = session::read(tenant, &session, &bytes)?;
    if row.dead.is_some() || row.device.is_none() {
        return Ok(());
    }
    if report.purpose == Purpose::Backfill {
        session::devices::insert(ctx, &tenant.id, &session, &row)?;
    }
    let rows = ctx.tenant_rows(tenant);
    let Some(by) = revocation::find_cutoff(rows, &row.roots(&session))? else { return Ok(()) };
    if !report.covers(by.position)
        || is_cut_by_claims(rows, row.roots(&session))?
        || is_outdated(ctx, tenant, report, by.at.min(row.idle_expires_at))?
    {
        return Ok(());
    }
    // The mark keeps the id of an expired session reserved while views deny it.
    if row.idle_expires_at < by.at {
        row.dead = Some(by);
        ctx.write(key, &row)?;
    }
    push_change(ctx, &tenant.id, Change::SessionEnded { session }, true)
}

fn report_family_to_views(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    family: FamilyId,
) -> RowsResult<()> {
    let id = &tenant.id;
    let key = keys::family(id, family);
    let Some(bytes) = ctx.tables.get(&key)? else { return Ok(()) };
    let mut row = family::read(tenant, family, &bytes)?;
    if row.dead.is_some() || (row.device.is_none() && row.links.parent.is_none()) {
        return exchange::remove(ctx, id, family, &row);
    }
    if report.purpose == Purpose::Backfill {
        exchange::insert(ctx, id, family, &row)?;
    }
    let exchange: Option<Exchange> = read_row(ctx.tables, &exchange::key(id, family))?;
    let Some(by) = family::find_revocation(ctx.tenant_rows(tenant), family)? else {
        return exchange
            .map_or(Ok(()), |found| report_suspension(ctx, tenant, family, &row, found));
    };
    let is_exchanged = row.links.parent.is_some();
    let is_new = if is_exchanged { exchange.is_some() } else { report.covers(by.position) };
    exchange::remove(ctx, id, family, &row)?;
    let rows = ctx.tenant_rows(tenant);
    if !is_new
        || is_cut_by_claims(rows, row.roots(family))?
        || is_outdated(ctx, tenant, report, by.at.min(row.idle_expires_at))?
    {
        return Ok(());
    }
    // The feed already reports the end of the family's session, which its tokens name.
    if let Some(session) = &row.session
        && session::permanent_revocation(rows, session, row.created)?.is_some()
    {
        return Ok(());
    }
    let already_notified = revocation::find_cutoff(rows, &row.roots(family))?.is_some();
    let change = Change::FamilyRevoked { family, cause: by.cause };
    // The mark keeps the id of an expired family reserved while views deny it.
    if row.idle_expires_at < by.at {
        row.mark_revoked(by);
        ctx.put(key, Some(&bytes), row.encode());
    }
    push_change(ctx, id, change, already_notified)
}

/// Reports that an exchanged family was suspended or resumed through an ancestor.
fn report_suspension(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    family: FamilyId,
    row: &FamilyRow,
    mut exchange: Exchange,
) -> RowsResult<()> {
    let id = &tenant.id;
    let was_suspended = exchange.is_suspended;
    exchange.is_suspended = exchange::has_suspended_ancestor(ctx.tables, id, row)?;
    if exchange.is_suspended != was_suspended {
        ctx.write(exchange::key(id, family), &exchange)?;
    }
    let what = Suspendable::Family(family);
    if exchange.is_suspended {
        // This may repeat an event: the family can have issued tokens between two suspensions.
        push_change(ctx, id, Change::Suspended { what }, was_suspended)?;
    } else if was_suspended && row.suspended.is_none() {
        push_change(ctx, id, Change::Resumed { what }, false)?;
    }
    Ok(())
}

/// Returns whether a report includes a login's first revocation. A revocation that is marked in the
/// login's own row has a separate event.
fn is_reported(report: &PendingReport, end: Option<RevokedBy>, mark: Option<&RevokedBy>) -> bool {
    end.is_some_and(|by| {
        by.is_permanent()
            && report.covers(by.position)
            && mark.is_none_or(|mark| mark.position != by.position)
    })
}

fn report_session_to_receivers(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    session: SessionId,
) -> RowsResult<()> {
    let Some(loaded) = session::load(ctx.tenant_rows(tenant), &session)? else { return Ok(()) };
    if is_reported(report, loaded.ended(ctx.now), loaded.row.dead.as_ref()) {
        append_to_listing(ctx, &tenant.id, report, |ended| ended.sessions.push(session));
    }
    Ok(())
}

fn report_family_to_receivers(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    report: &PendingReport,
    family: FamilyId,
) -> RowsResult<()> {
    let Some(loaded) = family::load(ctx.tenant_rows(tenant), family)? else { return Ok(()) };
    let end = loaded.revoked.filter(|by| by.at < loaded.row.idle_expires_at);
    if is_reported(report, end, loaded.row.dead.as_ref()) {
        append_to_listing(ctx, &tenant.id, report, |ended| ended.families.push(family));
    }
    Ok(())
}

/// Adds a login to the command's last list for receivers, or to a new list.
fn append_to_listing(
    ctx: &mut Context<'_>,
    id: &TenantId,
    report: &PendingReport,
    add: impl FnOnce(&mut Ended),
) {
    let but_for_some = report.purpose == Purpose::Events;
    if let Some((_, Change::Ended(last))) = ctx.changes.last_mut()
        && last.but_for_some == but_for_some
        && last.sessions.len() + last.families.len() < limits::ENDED_MAX
    {
        return add(last);
    }
    let mut ended = Ended { but_for_some, ..Ended::default() };
    add(&mut ended);
    ctx.changes.push((id.clone(), Change::Ended(Box::new(ended))));
}
