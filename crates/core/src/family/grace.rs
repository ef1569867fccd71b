//! Pauses the grace during outages and suspensions, when no caller can retry.
//!
//! The *grace* is the period after a rotation in which the spent token may be presented again
//! without counting as stolen.
//!
//! If an interruption begins during a grace, the grace starts again when the interruption ends,
//! because callers need time to notice that they can retry. However many interruptions follow, a
//! spent token is accepted for at most twice the grace in uninterrupted time. A grace that has
//! already expired is never restarted.
//!
//! For example, take a grace of 30 s. An outage begins 10 s after the rotation, and a suspension
//! begins 25 s after that outage ends. When the suspension is lifted, 35 s of the possible 60 s
//! have been used, so the spent token is accepted for another 25 s.
//!
//! This applies only to the direct predecessor of the family's newest token (the head), and only
//! while the head is unused. Family rows don't store interruptions, and the rotation of a head
//! never reads them.

use super::FamilyRow;
use crate::command::Suspendable;
use crate::context::level::{self, Level};
use crate::context::outages::{self, Interruption};
use crate::ids::{DurationMs, FamilyId, UnixMs};
use crate::limits;
use crate::revocation::resumed;
use crate::rows::keys;
use crate::tables::{RowsResult, unmetered};
use crate::tenant::TenantRows;

/// Returns the effective start of the grace of the most recently spent token. The lifetime of the
/// sealed successor (the encrypted copy of the newest token that a retry receives) starts then,
/// too. Without an interruption, this is the time of the rotation.
pub(super) fn effective_start(
    rows: TenantRows<'_>,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<UnixMs> {
    let rotated_at = row.head.made_at;
    // Don't charge the read of the feature level to the command's budget. Older releases don't make
    // this read, and a command must cost the same on all replicas.
    if !rotated_at.passed(row.grace.time(), rows.now)
        || unmetered(rows.tables, level::in_force)? < Level::OF_INTERRUPTED_GRACE
    {
        return Ok(rotated_at);
    }

    let mut interruptions = outages::load_recent(rows.tables)?.periods;
    let mut suspension_periods = suspension_periods(rows, family, row)?;

    // Ignore interruptions that end after `rows.now`. This matters after a clock jump, when a
    // rotation is evaluated a second time with `rows.now` set back by the jump. That second
    // evaluation must not count the jump as an outage.
    interruptions.retain(|period| rotated_at < period.to && period.to <= rows.now);
    suspension_periods.retain(|period| period.to <= rows.now);

    for outage in &mut interruptions {
        outage.to = outage.to.plus(recovery_allowance(row.grace.time())).min(rows.now);
    }
    interruptions.extend(suspension_periods);
    Ok(start_after_interruptions(rotated_at, row.grace.time(), interruptions))
}

/// Returns the extra time that is added to the end of an outage if the grace is short. Without it,
/// the grace could expire while a recovering node still rejects writes.
///
/// The allowance tops the grace up to twice [`outages::STALL_RECOVERY_PERIOD`], but adds at most
/// one such period: a grace of 1 s gets 2 s more, 3 s gets 1 s, and 4 s gets nothing.
fn recovery_allowance(grace: DurationMs) -> DurationMs {
    let recovery_ms = outages::STALL_RECOVERY_PERIOD.0;
    DurationMs((2 * recovery_ms).saturating_sub(grace.0).min(recovery_ms))
}

/// Erases the sealed successor once it can no longer be replayed. Returns whether the row changed.
pub(super) fn erase_old_seal(
    rows: TenantRows<'_>,
    family: FamilyId,
    row: &mut FamilyRow,
) -> RowsResult<bool> {
    // Check the normal expiry first, because computing the effective start reads further rows.
    let has_expired = row.head.seal.is_some()
        && rows.now >= row.seal_ends_at(row.head.made_at)
        && rows.now >= row.seal_ends_at(effective_start(rows, family, row)?);
    if has_expired {
        row.head.seal = None;
    }
    Ok(has_expired)
}

/// Returns the recent periods in which the family, its tenant, subject or client, or one of its
/// parent families was suspended.
fn suspension_periods(
    rows: TenantRows<'_>,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<Vec<Interruption>> {
    let mut periods = resumed::periods(rows, &Suspendable::Tenant)?;
    periods.extend(direct_suspensions(rows, family, row)?);

    let mut next_ancestor = row.links.parent;
    for _ in 0..limits::PARENTS_MAX {
        let Some(parent) = next_ancestor else { break };
        let Some(bytes) = rows.tables.get(&keys::family(rows.id(), parent))? else { break };
        let row = FamilyRow::decode(&bytes)?;
        periods.extend(direct_suspensions(rows, parent, &row)?);
        next_ancestor = row.links.parent;
    }
    Ok(periods)
}

/// Returns the recent suspensions of one family, its subject and its client.
fn direct_suspensions(
    rows: TenantRows<'_>,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<Vec<Interruption>> {
    let mut periods = resumed::periods(rows, &Suspendable::Family(family))?;
    if let Some(suspended) = &row.suspended {
        periods.push(Interruption { from: suspended.at, to: rows.now });
    }
    periods.extend(resumed::periods(rows, &Suspendable::Subject(row.subject.clone()))?);
    periods.extend(resumed::periods(rows, &Suspendable::Client(row.client.clone()))?);
    Ok(periods)
}

/// Returns the effective start of a grace after `interruptions`, which may overlap.
fn start_after_interruptions(
    rotated_at: UnixMs,
    grace: DurationMs,
    mut interruptions: Vec<Interruption>,
) -> UnixMs {
    interruptions.sort_by_key(|period| period.from);
    let mut start = rotated_at;
    // `uninterrupted_since` is the start of the current period, and `uninterrupted_ms` is the total
    // length of the earlier ones.
    let mut uninterrupted_since = rotated_at;
    let mut uninterrupted_ms: u64 = 0;

    for period in interruptions {
        if period.to <= uninterrupted_since {
            continue;
        }

        // An interruption that begins after the grace has expired has no effect.
        if period.from.max(uninterrupted_since) >= start.plus(grace) {
            break;
        }

        // Restart the grace at the end of the interruption. If the token has already had more than
        // one grace period of uninterrupted time, shorten the new grace by the excess. The total
        // then never exceeds two grace periods.
        uninterrupted_ms += period.from.since(uninterrupted_since).0;
        uninterrupted_since = period.to;
        start = period.to.minus(DurationMs(uninterrupted_ms.saturating_sub(grace.0)));
    }
    start
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn short_grace_is_extended_until_nodes_have_recovered_from_an_outage() {
        // The outage lasts from 0 s to 10 s. Each case is a grace, and the time at which it
        // expires.
        for (grace_s, end_s) in [(0, 0), (1, 13), (2, 14), (3, 14), (4, 14), (30, 40)] {
            let grace = DurationMs::from_secs(grace_s);
            let interruption_end = UnixMs(10_000).plus(recovery_allowance(grace));
            let grace_start = start_after_interruptions(
                UnixMs(0),
                grace,
                vec![Interruption { from: UnixMs(0), to: interruption_end }],
            );
            assert_eq!(grace_start.plus(grace), UnixMs(end_s * 1_000));
        }
    }

    proptest! {
        #[test]
        fn interruptions_do_not_count_against_the_grace_period(
            grace_ms in 0_u64..30,
            periods in prop::collection::vec((0_u64..200, 0_u64..40), 0..12),
        ) {
            let rotated_at = UnixMs(20);
            let periods: Vec<_> = periods
                .into_iter()
                .map(|(from, span)| Interruption { from: UnixMs(from), to: UnixMs(from + span) })
                .collect();

            let grace_end =
                start_after_interruptions(rotated_at, DurationMs(grace_ms), periods.clone()).0
                    + grace_ms;
            let is_served =
                |at: &u64| !periods.iter().any(|period| (period.from.0..period.to.0).contains(at));
            let uninterrupted_ms = (rotated_at.0..grace_end).filter(is_served).count() as u64;
            prop_assert!((grace_ms..=2 * grace_ms).contains(&uninterrupted_ms));
        }
    }
}
