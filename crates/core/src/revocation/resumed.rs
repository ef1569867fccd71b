//! Stores a root's past suspensions for a day. A client can't retry a refresh while it is
//! suspended, so that time must not count towards the grace period of its already rotated token.
//!
//! A *root* here is whatever can be suspended: a subject, client, family or tenant.
//!
//! `Resume` writes one row, however many families it affects. Its key has a digest instead of the
//! root's name. The row never grants or ends access by itself.

use super::suspension::{self, CLIENT, SUBJECT, SuspensionRow, TENANT};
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

/// The bit in a tenant's `suspensions` field that records that one of its families has ever been
/// resumed. While it is clear, no family's past suspensions need to be looked up.
const FAMILY_RESUMED_BIT: u8 = 8;

/// Records that the suspension of a root, which began at `since`, ends now.
pub(super) fn record_resumption(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    target: &Suspendable,
    since: UnixMs,
) -> RowsResult<()> {
    if ctx.level < Level::OF_INTERRUPTED_GRACE {
        return Ok(());
    }

    let Some(tenant) = ctx.tenant(tenant_id)? else { return Ok(()) };
    let mut history = past_suspensions(ctx.tenant_rows(&tenant), target)?;
    history.push(Interruption { from: since, to: ctx.now });
    expiry::write(ctx, key(tenant_id, target), &history, forgotten_at(&history))?;

    // Set the bit for this kind of root in the tenant's row. Past suspensions are only looked up
    // for the kinds whose bit is set.
    let (kind_bit, _) = kind_and_name(target);
    let suspensions = tenant.suspensions | kind_bit;
    if suspensions != tenant.suspensions {
        tenant::store(ctx, tenant_id, &TenantRow { suspensions, ..tenant.row.clone() })?;
    }
    Ok(())
}

/// Returns the recent suspension periods of a root. An ongoing suspension is included as a period
/// that ends now. A family's ongoing suspension is not included, because it is stored in the
/// family's own row.
pub(crate) fn periods(rows: TenantRows<'_>, target: &Suspendable) -> RowsResult<Vec<Interruption>> {
    let (kind_bit, _) = kind_and_name(target);
    if rows.tenant.suspensions & kind_bit == 0 {
        return Ok(Vec::new());
    }

    let mut periods = past_suspensions(rows, target)?.periods;
    if kind_bit != FAMILY_RESUMED_BIT {
        let (_, key) = suspension::kind_and_key(rows.id(), target);
        let ongoing_suspension: Option<SuspensionRow> = read_row(rows.tables, &key)?;
        if let Some(suspended) = ongoing_suspension {
            periods.push(Interruption { from: suspended.at, to: rows.now });
        }
    }
    Ok(periods)
}

/// Returns when a root's suspension history expires.
pub(crate) fn forgotten_at(row: &Interruptions) -> UnixMs {
    row.periods.last().map_or(UnixMs(0), |last| last.to.plus(limits::RETENTION))
}

/// Returns a root's past suspensions that are still within the retention.
fn past_suspensions(rows: TenantRows<'_>, target: &Suspendable) -> RowsResult<Interruptions> {
    let row: Option<Interruptions> = read_row(rows.tables, &key(rows.id(), target))?;
    Ok(row.filter(|row| rows.now < forgotten_at(row)).unwrap_or_default())
}

fn key(tenant_id: &TenantId, target: &Suspendable) -> Vec<u8> {
    let (kind_bit, name) = kind_and_name(target);
    keys::resumed(tenant_id, &KeyDigest(row_digest(&[kind_bit], name).to_be_bytes()))
}

/// Returns the bit for the target's kind in the tenant's `suspensions` field, and the target's id.
fn kind_and_name(target: &Suspendable) -> (u8, &[u8]) {
    match target {
        Suspendable::Subject(subject) => (SUBJECT, subject.as_str().as_bytes()),
        Suspendable::Client(client) => (CLIENT, client.as_str().as_bytes()),
        Suspendable::Tenant => (TENANT, &[]),
        Suspendable::Family(family) => (FAMILY_RESUMED_BIT, family.0.as_slice()),
    }
}
