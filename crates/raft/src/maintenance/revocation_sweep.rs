//! Finds the families that match a revocation by predicate, and marks each of them as revoked. This
//! is too much work for one log entry, so it runs in the background.
//!
//! The leader proposes small [steps](super::steps) until all matching families are marked. Unlike
//! the expiry sweep, this sweep is never deferred under load, because watchers learn of a revoked
//! family only when it is marked. While clients write, each step is followed by a delay of several
//! times its duration, so that they keep their throughput. If many predicates are pending, the
//! delay is only as long as the step, so that no backlog builds up. A new leader resumes from the
//! cursor stored in the state.

use std::time::Duration;

use jeton_core::command::{Operation, SweepRevocation};
use jeton_core::ids::TenantId;
use jeton_core::read::{self, DueSweep};

use super::steps::{self, StepOutcome};
use super::sweeps::has_spent_budget;
use crate::replica::Replica;
use crate::store::step_limits::StepKind;
use crate::write::WriteCoordinator;

/// The delay after a sweep step is the step's work time multiplied by this factor, if clients are
/// writing or if the step processed large rows.
const BUSY_DELAY_FACTOR: u32 = 4;
/// After an applied entry, the leader waits this long before it looks for a new revocation by
/// predicate, so that one check covers many entries.
const PREDICATE_CHECK_DELAY: Duration = Duration::from_millis(100);
/// Delay before retrying a failed step.
const STEP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why the leader proposes no further step for now.
enum PauseReason {
    /// No revocation is pending, or this node no longer leads.
    NoWork,
    StepFailed,
}

/// While this node is the leader, marks the families that revocations by predicate have revoked.
/// The tenants take turns, and each tenant's oldest predicate is swept first.
pub(crate) async fn run(replica: &Replica, writes: &WriteCoordinator) {
    let mut tenant_cursor = None;
    let mut applied = replica.progress().applied.subscribe();
    loop {
        replica.wait_until_leader().await;
        applied.mark_unchanged();
        let run_step = || sweep_step(replica, writes, next_due(replica, &mut tenant_cursor));
        let delay = match steps::repeat(replica, run_step).await {
            PauseReason::NoWork => {
                // Only an applied entry can add a predicate.
                let Ok(()) = applied.changed().await else { return };
                PREDICATE_CHECK_DELAY
            }
            PauseReason::StepFailed => STEP_RETRY_DELAY,
        };
        tokio::time::sleep(delay).await;
    }
}

/// Returns the pending sweep of the next tenant after `tenant_cursor`, and advances the cursor.
fn next_due(
    replica: &Replica,
    tenant_cursor: &mut Option<TenantId>,
) -> Result<DueSweep, PauseReason> {
    let next =
        replica.with_view(|rows, _| read::next_revocation_sweep(rows, tenant_cursor.as_ref()));
    let next = next.flatten().map_err(|error| {
        tracing::error!(%error, "the state could not be read");
        PauseReason::StepFailed
    })?;

    let Some(due_sweep) = next else { return Err(PauseReason::NoWork) };
    if !replica.is_serving_leader() {
        return Err(PauseReason::NoWork);
    }
    *tenant_cursor = Some(due_sweep.tenant.clone());
    Ok(due_sweep)
}

/// Proposes one step of the revocation sweep that `due_sweep` identifies.
async fn sweep_step(
    replica: &Replica,
    writes: &WriteCoordinator,
    due_sweep: Result<DueSweep, PauseReason>,
) -> StepOutcome<PauseReason> {
    let DueSweep { tenant, revocation, crowded: has_many_pending } = match due_sweep {
        Ok(due) => due,
        Err(reason) => return StepOutcome::Done(reason),
    };

    let rows_max = replica.config().revocation_step_rows;
    let rows_max = replica.progress().step_limits.limit(StepKind::Revocation, rows_max);
    let sweep = SweepRevocation { tenant, revocation, rows_max };
    let reply = match writes.propose_internal(Operation::SweepRevocation(sweep)).await {
        Ok(reply) => reply,
        Err(error) => {
            tracing::debug!(%error, "a step of a sweep failed");
            return StepOutcome::Done(PauseReason::StepFailed);
        }
    };

    // While many predicates are pending, the sweep doesn't slow down for clients.
    let should_slow_down =
        has_spent_budget(&reply, rows_max) || (writes.is_busy() && !has_many_pending);
    let delay_factor = if should_slow_down { BUSY_DELAY_FACTOR } else { 1 };
    StepOutcome::Continue { delay_factor }
}
