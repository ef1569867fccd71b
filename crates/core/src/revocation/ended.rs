//! Lists what a cutoff ended, for the receivers of event streams (see [`crate::signals::stream`]).
//!
//! A cutoff writes no row for what it ends, and receivers may ask when the ended rows are gone. If
//! the tenant has streams, this list is therefore saved in the feed. A [report](super::report)
//! writes it. Only erasures, which remove the sessions at once, and earlier levels write one list
//! of limited length here.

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

/// Whether the tenant has any stream.
pub(crate) fn wants_to_know(ctx: &Context<'_>, id: &TenantId) -> RowsResult<bool> {
    let (from, to) = keys::all_of_tenant(kind::STREAM, id);
    Ok(ctx.level >= Level::OF_SIGNALS && !ctx.tables.scan(&from, &to, 1)?.is_empty())
}

/// Records that what the next change revokes had already ended: another revocation ended it, or it
/// expired so long ago that all its access tokens have expired, too.
pub(crate) fn was_over(ctx: &mut Context<'_>, id: &TenantId, clients_know: bool) {
    ctx.changes.push((id.clone(), Change::WasOver { clients_know }));
}

/// How receivers learn what a cutoff has ended.
pub(super) enum EndedListing {
    /// From a report, after the cutoff is written.
    Report { matching: Box<Criteria>, spares: bool },
    /// From these logins, which were active before.
    Limited(Ended),
}

/// Lists what a cutoff may end, before the cutoff is written. `None` if the tenant has no stream.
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
        (ended.families, ended.more) = (families, ended.more || more);
    }
    Ok(Some(EndedListing::Limited(ended)))
}

/// Saves which of these the cutoff really ended.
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
