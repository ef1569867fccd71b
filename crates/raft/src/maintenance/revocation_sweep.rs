//! Marks the families that a revocation by predicate matches, which takes longer than its log
//! entry.
//!
//! The leader proposes small steps, one after the other, as long as there is something to mark.
//! Unlike other sweeps, these never wait for a quiet moment, since watchers learn of a revoked
//! family by its mark. While clients write, a step is followed by a pause several times as long, so
//! that the clients keep their speed. With many predicates at once the pause is only as long as the
//! step, so that they don't accumulate. A new leader continues at the place that the rows contain.

use std::time::Duration;

use jeton_core::command::{Operation, SweepRevocation};
use jeton_core::ids::TenantId;
use jeton_core::read::{self, DueSweep};
use tokio::time::Instant;

use super::sweeps::has_spent_budget;
use crate::replica::Replica;
use crate::write::Writes;

/// While clients write, and among large rows, the pause after a step is this many times as long as
/// the step.
const BUSY_REST_FACTOR: u32 = 4;
/// How often a leader checks for a new predicate.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Pause after a failed step.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// As leader, sweeps what predicates match, the oldest predicate of each tenant in turn.
pub(crate) async fn run(replica: &Replica, writes: &Writes) {
    let (mut last, mut checked_at) = (None, None);
    loop {
        let applied = replica.applied_now();
        let leads = replica.leads_and_serves();
        if !leads || checked_at == Some(applied) {
            tokio::time::sleep(CHECK_EVERY).await;
            continue;
        }
        let pause = sweep_step(replica, writes, &mut last).await;
        if pause.is_none() {
            checked_at = Some(applied);
        }
        tokio::time::sleep(pause.unwrap_or(CHECK_EVERY)).await;
    }
}

/// Runs one step, and returns how long to pause after it. `None`: there is nothing to sweep.
async fn sweep_step(
    replica: &Replica,
    writes: &Writes,
    last: &mut Option<TenantId>,
) -> Option<Duration> {
    let next = replica.with_view(|rows, _| read::next_revocation_sweep(rows, last.as_ref()));
    let DueSweep { tenant, revocation, crowded } = match next.and_then(|next| next) {
        Ok(next) => next?,
        Err(error) => {
            tracing::error!(%error, "the state could not be read");
            return Some(RETRY_AFTER);
        }
    };
    *last = Some(tenant.clone());
    let began = Instant::now();
    let rows_max = replica.config().revocation_step_rows;
    let sweep = SweepRevocation { tenant, revocation, rows_max };
    match writes.propose_own(Operation::SweepRevocation(sweep)).await {
        Ok(reply) if has_spent_budget(&reply, rows_max) => Some(began.elapsed() * BUSY_REST_FACTOR),
        Ok(_) if writes.clients_write() && !crowded => Some(began.elapsed() * BUSY_REST_FACTOR),
        Ok(_) => Some(began.elapsed()),
        Err(error) => {
            tracing::debug!(%error, "a step of a sweep failed");
            Some(RETRY_AFTER)
        }
    }
}
