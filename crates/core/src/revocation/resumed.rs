//! Remembers for a day when a root was suspended, so that this time doesn't count against a grace.
//!
//! `Resume` writes one row, however many families it affects. Its key has a digest instead of the
//! root's name. The row never grants or ends access by itself.

use super::suspension::{self, CLIENT, SUBJECT, Suspended, TENANT};
use crate::codec::read_row;
use crate::command::Suspendable;
use crate::context::level::Level;
use crate::context::outages::{Interruption, Interruptions};
use crate::context::{Context, expiry};
use crate::ids::{KeyDigest, TenantId, UnixMs};
use crate::limits;
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tables::digest::row_digest;
use crate::tenant::{self, TenantRow, TenantRows};

/// The bit of a tenant's `suspensions` that is set once a family was resumed.
const FAMILY: u8 = 8;

/// Records that the suspension of a root, which began at `since`, ends now.
pub(super) fn note(
    ctx: &mut Context<'_>,
    id: &TenantId,
    what: &Suspendable,
    since: UnixMs,
) -> RowsResult<()> {
    if ctx.level < Level::OF_INTERRUPTED_GRACE {
        return Ok(());
    }
    let Some(tenant) = ctx.tenant(id)? else { return Ok(()) };
    let mut row = ended(ctx.rows_of(&tenant), what)?;
    row.push(Interruption { from: since, to: ctx.now });
    expiry::write(ctx, key(id, what), &row, forgotten_at(&row))?;
    let suspensions = tenant.suspensions | kind_and_name(what).0;
    if suspensions != tenant.suspensions {
        tenant::store(ctx, id, &TenantRow { suspensions, ..tenant.row.clone() })?;
    }
    Ok(())
}

/// Returns the recent suspension periods of a root. An ongoing suspension counts until now, except
/// for a family, whose own row stores it.
pub(crate) fn periods(rows: TenantRows<'_>, what: &Suspendable) -> RowsResult<Vec<Interruption>> {
    let (kind, _) = kind_and_name(what);
    if rows.tenant.suspensions & kind == 0 {
        return Ok(Vec::new());
    }
    let mut periods = ended(rows, what)?.periods;
    if kind != FAMILY {
        let (_, key) = suspension::named(rows.id(), what);
        let in_force: Option<Suspended> = read_row(rows.tables, &key)?;
        periods.extend(in_force.map(|suspended| Interruption { from: suspended.at, to: rows.now }));
    }
    Ok(periods)
}

/// Returns when a root's suspension history expires.
pub(crate) fn forgotten_at(row: &Interruptions) -> UnixMs {
    row.periods.last().map_or(UnixMs(0), |last| last.to.plus(limits::RETENTION))
}

/// Returns a root's past suspensions that are still within the retention.
fn ended(rows: TenantRows<'_>, what: &Suspendable) -> RowsResult<Interruptions> {
    let row: Option<Interruptions> = read_row(rows.tables, &key(rows.id(), what))?;
    Ok(row.filter(|row| rows.now < forgotten_at(row)).unwrap_or_default())
}

fn key(id: &TenantId, what: &Suspendable) -> Vec<u8> {
    let (kind, name) = kind_and_name(what);
    keys::resumed(id, &KeyDigest(row_digest(&[kind], name).to_be_bytes()))
}

fn kind_and_name(what: &Suspendable) -> (u8, &[u8]) {
    match what {
        Suspendable::Subject(subject) => (SUBJECT, subject.as_str().as_bytes()),
        Suspendable::Client(client) => (CLIENT, client.as_str().as_bytes()),
        Suspendable::Tenant => (TENANT, &[]),
        Suspendable::Family(family) => (FAMILY, family.0.as_slice()),
    }
}
