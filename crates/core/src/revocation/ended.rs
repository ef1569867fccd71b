//! Lists the logins that a cutoff ended, for event stream receivers (see
//! [`crate::signals::stream`]).
//!
//! A cutoff writes no row for the logins that it ends, and receivers may poll after their rows are
//! gone. So if the tenant has streams, the list is saved in the feed, normally by a
//! [report](super::report). This module writes a single bounded list only at earlier levels, and
//! for erasures, which remove the sessions at once.

use crate::command::Criteria;
use crate::context::Context;
use crate::context::level::Level;
use crate::family::list::FamilyQuery;
use crate::ids::TenantId;
use crate::revocation::feed::{Change, Ended};
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;
use crate::tenant::Tenant;
use crate::{family, limits, session};

/// Returns whether the tenant has any stream.
pub(crate) fn has_streams(ctx: &Context<'_>, id: &TenantId) -> RowsResult<bool> {
    let (from, to) = keys::tenant_range(kind::STREAM, id);
    Ok(ctx.level >= Level::OF_SIGNALS && !ctx.tables.scan(&from, &to, 1)?.is_empty())
}

/// Records that the login revoked by the next change had already ended: by another revocation, or
/// by expiring so long ago that all its access tokens have expired, too.
pub(crate) fn record_already_ended(ctx: &mut Context<'_>, id: &TenantId, clients_know: bool) {
    ctx.changes.push((id.clone(), Change::WasOver { clients_know }));
}

/// The method for listing the logins that a cutoff has ended.
pub(super) enum EndedListing {
    /// A report lists them after the cutoff is written.
    Report { matching: Box<Criteria>, has_exceptions: bool },
    /// A bounded list of candidates that were active before the cutoff.
    Limited(Ended),
}

/// Prepares the listing before the cutoff is written. Returns `None` if the tenant has no stream.
pub(super) fn prepare_listing(
    ctx: &Context<'_>,
    tenant: &Tenant,
    matching: &Criteria,
    has_exceptions: bool,
) -> RowsResult<Option<EndedListing>> {
    if !has_streams(ctx, &tenant.id)? {
        return Ok(None);
    }
    if ctx.level >= Level::OF_COMPLETE_FEED && !ctx.is_erasure {
        return Ok(Some(EndedListing::Report {
            matching: Box::new(matching.clone()),
            has_exceptions,
        }));
    }
    let rows = ctx.tenant_rows(tenant);
    let max = limits::ENDED_MAX;
    let (sessions, more) = match matching {
        // Sessions have no client.
        Criteria { client: Some(_), .. } => (Vec::new(), false),
        Criteria { session: Some(session), .. } => {
            let is_live = session::is_live(rows, session)?;
            (is_live.then(|| session.clone()).into_iter().collect(), false)
        }
        Criteria { subject: Some(subject), .. } => session::list::list_active(rows, subject, max)?,
        // Cutoffs of a device or of the whole tenant: there is no index to find their sessions.
        _ => (Vec::new(), has_exceptions),
    };
    // If the cutoff spares a session, it does not end all sessions of the subject.
    let ends_all = !has_exceptions && matching.device.is_none();
    let subject = matching.subject.clone().filter(|_| more && ends_all);
    let mut ended =
        Ended { sessions, more, subject, but_for_some: has_exceptions, ..Ended::default() };
    if has_exceptions {
        let Criteria { subject, client, device, session, .. } = matching.clone();
        let query = FamilyQuery { subject, client, device, session, ..FamilyQuery::default() };
        let (families, more) = family::list::open_families(rows, &query, max)?;
        ended.families = families;
        ended.more |= more;
    }
    Ok(Some(EndedListing::Limited(ended)))
}

/// Records in the feed which logins the cutoff actually ended.
pub(super) fn finish_listing(
    ctx: &mut Context<'_>,
    id: &TenantId,
    listing: Option<EndedListing>,
) -> RowsResult<()> {
    let mut ended = match listing {
        None => return Ok(()),
        Some(EndedListing::Report { matching, has_exceptions }) => {
            return super::report::start_for_receivers(ctx, id, &matching, has_exceptions);
        }
        Some(EndedListing::Limited(ended)) => ended,
    };
    let Some(tenant) = ctx.tenant(id)? else { return Ok(()) };
    let rows = ctx.tenant_rows(&tenant);
    let mut failed = Ok(());
    let mut has_ended = |is_live: RowsResult<bool>| match is_live {
        Ok(is_live) => !is_live,
        Err(error) => {
            failed = Err(error);
            false
        }
    };
    ended.sessions.retain(|session| has_ended(session::is_live(rows, session)));
    ended.families.retain(|family| has_ended(family::is_open(rows, *family)));
    failed?;
    if ended.more || !ended.sessions.is_empty() || !ended.families.is_empty() {
        ctx.changes.push((id.clone(), Change::Ended(Box::new(ended))));
    }
    Ok(())
}
