//! Garbage collection of refresh token families. The sweep, a periodic background command, removes
//! the data that no reply will ever need again.
//!
//! The sweep visits a family several times, and removes its data in stages:
//!
//! | when | what is removed |
//! |---|---|
//! | the last rotation can't be retried any more | the *seal*: the encrypted newest token |
//! | [`limits::RETENTION`] after the family ended | its payload, attributes and index entries |
//! | at [`FamilyRow::forgotten_at`] | the row |
//!
//! The last two stages wait while the family's access tokens still need the row.

use bytes::Bytes;

use super::{FamilyRow, grace, index, trail};
use crate::context::Context;
use crate::context::expiry::SweepAction;
use crate::ids::UnixMs;
use crate::limits;
use crate::revocation::outliving;
use crate::rows::keys::{self, Root};
use crate::tables::RowsResult;

/// Handles the sweep's visit to a family: removes its row, or prunes it and schedules the next
/// visit.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<SweepAction> {
    let mut row = FamilyRow::decode(bytes)?;
    let (tenant_id, family) = keys::parse_family(key).expect("the sweep passes only family keys");

    // Access tokens may outlive an ended family. If they still need the family's row, keep the row,
    // but remove the sealed refresh token.
    if let Some(retained_until) =
        outliving::retained_until(ctx, &tenant_id, row.own_revocation.as_ref(), row.ends_at())?
    {
        let had_seal = row.head.seal.take().is_some();
        let new_value = if had_seal { Some(row.encode()) } else { None };
        return Ok(SweepAction::Reschedule(retained_until, new_value));
    }

    if ctx.now >= row.forgotten_at() {
        index::remove(ctx, &tenant_id, family, &row)?;
        // If the family was revoked, a deny-list entry keeps its unexpired access tokens revoked.
        outliving::store_denial(ctx, &tenant_id, Root::Family(family), row.idle_expires_at)?;
        index::decrement_count(ctx, &tenant_id)?;
        return Ok(SweepAction::Remove);
    }

    if row.ends_at().passed(limits::RETENTION, ctx.now) {
        index::retire(ctx, &tenant_id, family, &row)?;
    }

    let mut has_changed = prune_expired_data(&mut row, ctx.now);
    if let Some(tenant) = ctx.tenant(&tenant_id)? {
        has_changed |= grace::erase_old_seal(ctx.tenant_rows(&tenant), family, &mut row)?;
    }
    let new_value = has_changed.then(|| row.encode());
    Ok(SweepAction::Reschedule(next_visit(&row, ctx.now), new_value))
}

/// Removes old request ids from `row` and, after the retention period, also its seal, payload and
/// attributes. Returns whether the row changed.
fn prune_expired_data(row: &mut FamilyRow, now: UnixMs) -> bool {
    let mut has_changed = trail::erase_old(row, now);
    if row.ends_at().passed(limits::RETENTION, now) {
        has_changed |= row.head.seal.take().is_some();
        has_changed |= !row.payload.is_empty() || !row.attributes.is_empty();
        row.payload = Bytes::new();
        row.attributes = Vec::new();
    }
    has_changed
}

/// Returns when the sweep should visit the family again, which is always after `now`.
pub(super) fn next_visit(row: &FamilyRow, now: UnixMs) -> UnixMs {
    let mut next_sweep_at = row.forgotten_at();
    let has_ended = row.ends_at() <= now;

    if row.head.seal.is_some() {
        // Visit the family when its seal normally expires. If the seal still exists after that
        // time, an outage or a suspension may have extended its lifetime, so visit periodically.
        let seal_expires_at = row.seal_ends_at(row.head.made_at);
        let seal_visit_at = if now < seal_expires_at {
            seal_expires_at
        } else {
            now.plus(limits::SEAL_SWEEP_INTERVAL)
        };
        next_sweep_at = next_sweep_at.min(seal_visit_at);
    }

    if !has_ended && (row.head.seal.is_none() || row.is_grace_until_used()) {
        // Visit an active family periodically, to remove a seal that is no longer needed. The exact
        // time can't be scheduled, because commands don't update the expiry index. A rotation may
        // add a seal at any time. And if the grace period lasts until the successor is used, the
        // seal may become obsolete at any time, too.
        next_sweep_at = next_sweep_at.min(now.plus(limits::SEAL_SWEEP_INTERVAL));
    }

    if has_ended && !row.ends_at().passed(limits::RETENTION, now) {
        next_sweep_at = next_sweep_at.min(row.ends_at().plus(limits::RETENTION));
    }
    next_sweep_at
}
