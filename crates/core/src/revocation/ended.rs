//! Lists the logins that a cutoff ended, for event stream receivers (see
//! [`crate::signals::stream`]).
//!
//! A cutoff doesn't change the rows of the logins that it revokes, and those rows may be gone by
//! the time a receiver polls. If the tenant has streams, the revoked logins are therefore listed in
//! the feed. Normally a background scan, called a [report](super::report), writes that list. This
//! module writes a list of limited length instead in two cases: at feature levels without reports,
//! and for the erasure of a user, which removes the sessions before a report could find them.
//!
//! The *feed* is a tenant's ordered list of revocations. A command queues its additions to the feed
//! in `ctx.changes`. *Views* are the resource servers' local copies of the feed.

use crate::command::Criteria;
use crate::context::Context;
use crate::context::level::Level;
use crate::family::list::FamilyQuery;
use crate::ids::TenantId;
use crate::revocation::feed::{Change, Ended};
use crate::rows::keys::{self, kind};
use crate::session::list::ActiveSessions;
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};
use crate::{family, limits, session};

/// Returns whether the tenant has any Shared Signals or back-channel logout stream.
pub(crate) fn has_streams(ctx: &Context<'_>, tenant_id: &TenantId) -> RowsResult<bool> {
    let (from, to) = keys::tenant_range(kind::STREAM, tenant_id);
    Ok(ctx.level >= Level::OF_SIGNALS && !ctx.tables.scan(&from, &to, 1)?.is_empty())
}

/// Adds a marker to the revocation feed, which means that the next change revokes a login that had
/// already ended. The login had either been revoked before, or had expired together with all its
/// access tokens. `clients_know` means that the login's OAuth clients need no further logout event.
pub(crate) fn record_already_ended(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    clients_know: bool,
) {
    ctx.changes.push((tenant_id.clone(), Change::WasOver { clients_know }));
}

/// Marks the next change in the feed as meant for views only. Neither stream receivers nor OAuth
/// clients get another event for it.
pub(crate) fn record_already_notified(ctx: &mut Context<'_>, tenant_id: &TenantId) {
    ctx.changes.push((tenant_id.clone(), Change::WasOver { clients_know: true }));
}

/// The method for listing the logins that a cutoff has ended.
pub(super) enum EndedLoginListing {
    /// A background scan lists the logins after the cutoff is written.
    Report { matching: Box<Criteria>, has_exceptions: bool },
    /// Holds a limited number of logins that were active before the cutoff was written. They are
    /// checked again after the write, to find those that the cutoff revoked.
    Limited(Ended),
}

/// Prepares to list the logins that a cutoff will revoke. Call it before writing the cutoff, and
/// pass the result to [`finish_listing`] afterwards. Returns `None` if the tenant has no stream.
pub(super) fn prepare_listing(
    ctx: &Context<'_>,
    tenant: &Tenant,
    matching: &Criteria,
    has_exceptions: bool,
) -> RowsResult<Option<EndedLoginListing>> {
    if !has_streams(ctx, &tenant.id)? {
        return Ok(None);
    }
    if ctx.level >= Level::OF_COMPLETE_FEED && !ctx.is_erasure {
        return Ok(Some(EndedLoginListing::Report {
            matching: Box::new(matching.clone()),
            has_exceptions,
        }));
    }

    let candidates = list_candidates(ctx.tenant_rows(tenant), matching, has_exceptions)?;
    Ok(Some(EndedLoginListing::Limited(candidates)))
}

/// Lists the logins that a cutoff may end: up to [`limits::ENDED_MAX`] sessions, and as many
/// families. The cutoff must not have been written yet.
fn list_candidates(
    rows: TenantRows<'_>,
    matching: &Criteria,
    has_exceptions: bool,
) -> RowsResult<Ended> {
    let max = limits::ENDED_MAX;
    // `more` means that the cutoff may end further logins that the list omits.
    let ActiveSessions { sessions, is_truncated: more } = match matching {
        // A cutoff that names an OAuth client ends no session, because sessions don't belong to a
        // client.
        Criteria { client: Some(_), .. } => {
            ActiveSessions { sessions: Vec::new(), is_truncated: false }
        }
        Criteria { session: Some(session), .. } => {
            let is_live = session::is_live(rows, session)?;
            let sessions = if is_live { vec![session.clone()] } else { Vec::new() };
            ActiveSessions { sessions, is_truncated: false }
        }
        Criteria { subject: Some(subject), .. } => session::list::list_active(rows, subject, max)?,
        // Cutoffs of a device or of the whole tenant: there is no index to find their sessions.
        _ => ActiveSessions { sessions: Vec::new(), is_truncated: has_exceptions },
    };

    // If the list of sessions is truncated, add the subject to it, which signals that all the
    // subject's other sessions have ended, too. That is only correct if the cutoff revokes all of
    // them.
    let revokes_all_sessions = !has_exceptions && matching.device.is_none();
    let subject = if more && revokes_all_sessions { matching.subject.clone() } else { None };
    let mut ended_logins =
        Ended { sessions, more, subject, but_for_some: has_exceptions, ..Ended::default() };

    // A cutoff with exceptions (`but_for_some`) doesn't end every matching family, so list the
    // families individually, too.
    if has_exceptions {
        let Criteria { subject, client, device, session, .. } = matching.clone();
        let query = FamilyQuery { subject, client, device, session, ..FamilyQuery::default() };
        let (families, has_more_families) = family::list::open_families(rows, &query, max)?;
        ended_logins.families = families;
        ended_logins.more |= has_more_families;
    }

    Ok(ended_logins)
}

/// Records in the feed which logins the cutoff actually ended.
pub(super) fn finish_listing(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    listing: Option<EndedLoginListing>,
) -> RowsResult<()> {
    let mut ended_logins = match listing {
        None => return Ok(()),
        Some(EndedLoginListing::Report { matching, has_exceptions }) => {
            return super::report::start_for_receivers(ctx, tenant_id, &matching, has_exceptions);
        }
        Some(EndedLoginListing::Limited(ended)) => ended,
    };

    let Some(tenant) = ctx.tenant(tenant_id)? else { return Ok(()) };
    let rows = ctx.tenant_rows(&tenant);

    // Keep only the candidates that are no longer active.
    for session in std::mem::take(&mut ended_logins.sessions) {
        if !session::is_live(rows, &session)? {
            ended_logins.sessions.push(session);
        }
    }
    for family in std::mem::take(&mut ended_logins.families) {
        if !family::is_open(rows, family)? {
            ended_logins.families.push(family);
        }
    }

    if ended_logins.more || !ended_logins.sessions.is_empty() || !ended_logins.families.is_empty() {
        ctx.changes.push((tenant_id.clone(), Change::Ended(Box::new(ended_logins))));
    }
    Ok(())
}
