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
pub(crate) fn wants_to_know(ctx: &Context<'_>, id: &TenantId) -> RowsResult<bool> {
    let (from, to) = keys::all_of_tenant(kind::STREAM, id);
    Ok(ctx.level >= Level::OF_SIGNALS && !ctx.tables.scan(&from, &to, 1)?.is_empty())
}

/// Records that the login revoked by the next change had already ended: by another revocation, or
/// by expiring so long ago that all its access tokens have expired, too.
pub(crate) fn was_over(ctx: &mut Context<'_>, id: &TenantId, clients_know: bool) {
    ctx.changes.push((id.clone(), Change::WasOver { clients_know }));
}

/// The method for listing the logins that a cutoff has ended.
pub(super) enum EndedListing {
    /// A report lists them after the cutoff is written.
    Report { matching: Box<Criteria>, spares: bool },
    /// A bounded list of candidates that were active before the cutoff.
    Limited(Ended),
}

/// Prepares the listing before the cutoff is written. Returns `None` if the tenant has no stream.
pub(super) fn before(
    ctx: &Context<'_>,
    tenant: &Tenant,
    matching: &Criteria,
    spares: bool,
) -> RowsResult<Option<EndedListing>> {
    if !wants_to_know(ctx, &tenant.id)? {
        return Ok(None);
    }
    if ctx.level >= Level::OF_COMPLETE_FEED && !ctx.erases {
        return Ok(Some(EndedListing::Report { matching: Box::new(matching.clone()), spares }));
    }
    let rows = ctx.rows_of(tenant);
    let max = limits::ENDED_MAX;
    let (sessions, more) = match matching {
        // Sessions have no client.
        Criteria { client: Some(_), .. } => (Vec::new(), false),
        Criteria { session: Some(session), .. } => {
            let lives = session::lives(rows, session)?;
            (lives.then(|| session.clone()).into_iter().collect(), false)
        }
        Criteria { subject: Some(subject), .. } => session::list::open(rows, subject, max)?,
        // Cutoffs of a device or of the whole tenant: there is no index to find their sessions.
        _ => (Vec::new(), spares),
    };
    // If the cutoff spares a session, it does not end all sessions of the subject.
    let all = !spares && matching.device.is_none();
    let subject = matching.subject.clone().filter(|_| more && all);
    let mut ended = Ended { sessions, more, subject, but_for_some: spares, ..Ended::default() };
    if spares {
        let Criteria { subject, client, device, session, .. } = matching.clone();
        let query = FamilyQuery { subject, client, device, session, ..FamilyQuery::default() };
        let (families, more) = family::list::open(rows, &query, max)?;
ended.families = families;
ended.more |= more;
    }
    Ok(Some(EndedListing::Limited(ended)))
}

/// Records in the feed which logins the cutoff actually ended.
pub(super) fn after(
    ctx: &mut Context<'_>,
    id: &TenantId,
    listing: Option<EndedListing>,
) -> RowsResult<()> {
    let mut ended = match listing {
        None => return Ok(()),
        Some(EndedListing::Report { matching, spares }) => {
            return super::report::to_receivers(ctx, id, &matching, spares);
        }
        Some(EndedListing::Limited(ended)) => ended,
    };
    let Some(tenant) = ctx.tenant(id)? else { return Ok(()) };
    let rows = ctx.rows_of(&tenant);
    let mut failed = Ok(());
    let mut is_over = |lives: RowsResult<bool>| match lives {
        Ok(lives) => !lives,
        Err(error) => {
            failed = Err(error);
            false
        }
    };
    ended.sessions.retain(|session| is_over(session::lives(rows, session)));
    ended.families.retain(|family| is_over(family::lives(rows, *family)));
    failed?;
    if ended.more || !ended.sessions.is_empty() || !ended.families.is_empty() {
        ctx.changes.push((id.clone(), Change::Ended(Box::new(ended))));
    }
    Ok(())
}
