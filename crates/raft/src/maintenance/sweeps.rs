//! The commands that the leader proposes periodically: one makes every member compute a digest of
//! its whole state, and the other sweeps expired rows.

use std::time::Duration;

use jeton_core::command::{Operation, Sweep};
use jeton_core::reply::{Reply, Success};
use jeton_core::{limits, read};
use tokio::time::{Instant, sleep, sleep_until};

use super::steps::{self, StepOutcome};
use crate::replica::Replica;
use crate::replica::distances::REMOTE_ROUND_TRIP_MIN;
use crate::store::step_limits::StepKind;
use crate::write::WriteCoordinator;

/// After a sweep that removed nothing, the next sweep waits for this many sweep intervals, unless a
/// row expires earlier.
const SWEEP_IDLE_FACTOR: u32 = 10;
/// The maximum number of consecutive sweep intervals for which a sweep is deferred under load. It
/// then runs anyway, because space must be reclaimed even under constant load.
const SWEEP_DEFERRALS_MAX: u32 = 5;
/// Delay after a step under load, as a multiple of the step's work time.
const SWEEP_DELAY_FACTOR: u32 = 3;
/// The minimum number of rows that one sweep step may examine. The number is small, because client
/// commands have to wait while a step is applied. To keep up with the load, a step may examine one
/// more row for each client command since the previous step.
const STEP_ROWS_MIN: u32 = 16;
/// The cluster counts as idle when no client has written for this long. Sweep steps then double in
/// size.
const IDLE_THRESHOLD: Duration = Duration::from_millis(20);
/// The interval at which a long-running sweep adjusts its minimum number of rows per step. If the
/// index of expiring rows has shrunk since the last adjustment, the sweep is keeping up, and the
/// minimum is halved. Otherwise the minimum is doubled.
const STEP_REVIEW_INTERVAL: Duration = Duration::from_secs(45);

/// While this node is the leader, periodically makes all members compute a digest of their state,
/// if any entry has been applied since the last digest.
pub(crate) async fn run_digests(replica: &Replica, writes: &WriteCoordinator) {
    let interval = replica.config().digest_interval;
    let mut next_digest_at = Instant::now() + interval;
    let mut digested_index = 0;

    // An interval of zero disables digests.
    while !interval.is_zero() {
        replica.wait_until_leader().await;
        sleep_until(next_digest_at).await;
        next_digest_at = Instant::now() + interval;

        let applied_index = replica.applied_index();
        if replica.is_serving_leader() && applied_index > digested_index {
            let result = writes.propose_internal(Operation::DigestAt).await;
            // The digest command takes a log entry itself. Count that entry as covered, or it would
            // trigger another digest even in an idle cluster.
            digested_index = if result.is_ok() { applied_index + 1 } else { applied_index };
        }
    }
}

/// While this node is the leader, periodically proposes sweeps that remove expired rows.
pub(crate) async fn run(replica: &Replica, writes: &WriteCoordinator) {
    let period = replica.config().sweep_interval;
    let mut delay = period;
    let mut deferrals = 0;

    // An interval of zero disables sweeps.
    while !delay.is_zero() {
        replica.wait_until_leader().await;
        sleep(period).await;
        // After a sweep that removed nothing, `delay` spans several sweep intervals. Don't sweep
        // until that delay has passed, unless a row expires earlier.
        if delay > period && !has_expired_row(replica) {
            delay -= period;
            continue;
        }

        delay = period;
        if writes.is_busy() && deferrals < SWEEP_DEFERRALS_MAX {
            deferrals += 1;
        } else {
            deferrals = 0;
            delay = sweep_expired_rows(replica, writes).await;
        }
    }
}

/// Runs one sweep, step by step. Returns the delay before the next sweep.
async fn sweep_expired_rows(replica: &Replica, writes: &WriteCoordinator) -> Duration {
    let read_expiry_growth = || replica.state().expiry_growth();
    let mut size = SweepStepSize::new(proposed_commands(writes), read_expiry_growth());
    let next_step = || {
        let is_quorum_near = replica.peer_table().call_latency() < REMOTE_ROUND_TRIP_MIN;
        let plan = if is_quorum_near {
            size.plan_next_step(proposed_commands(writes), read_expiry_growth)
        } else {
            // Even the largest step takes little time compared with a round trip to another region.
            StepPlan { rows_min: 0, rows_max: limits::SWEEP_ROWS_MAX, are_clients_writing: false }
        };
        sweep_step(replica, writes, plan)
    };
    steps::repeat(replica, next_step).await
}

/// Returns the number of commands that this node has proposed since it started.
fn proposed_commands(writes: &WriteCoordinator) -> u64 {
    let [_, commands, _] = writes.proposal_counts();
    commands
}

/// Returns whether any expired row awaits removal. If so, the next sweep should not be postponed,
/// because subscribers may be waiting for the row's expiry event.
fn has_expired_row(replica: &Replica) -> bool {
    let Ok(Ok(Some(next_expiry))) = replica.with_view(|rows, _| read::next_expiry_due(rows)) else {
        return false;
    };
    replica.timestamp_source().estimate_cluster_time().is_some_and(|now| next_expiry <= now)
}

/// The size of one sweep step, and the load under which it runs.
struct StepPlan {
    /// The number of rows that a step must visit for the sweep to keep up.
    rows_min: u32,
    rows_max: u32,
    are_clients_writing: bool,
}

impl StepPlan {
    /// Returns the pause after a step that had time for `rows`, as a multiple of its work time.
    fn delay_factor(&self, rows: u32, is_busy: bool) -> u32 {
        if !is_busy && !self.are_clients_writing {
            return 0;
        }
        // If the steps can't be large enough to keep up, make them more frequent.
        if rows < self.rows_min { 1 } else { SWEEP_DELAY_FACTOR }
    }
}

/// Chooses the number of rows for each sweep step: few while clients write, and more while the
/// cluster is idle. The [time limit](crate::store::step_limits) may lower that number.
struct SweepStepSize {
    /// The time at which `rows_min` was last adjusted.
    reviewed_at: Instant,
    /// The growth of the expiry index (entries added minus entries removed) up to `reviewed_at`.
    growth_at_review: i64,
    rows_min: u32,
    /// Time of the last client write, if it was recent.
    last_client_write: Option<Instant>,
    /// The row limit of the last step.
    rows: u32,
    /// Number of commands proposed up to and including the last step.
    proposed_command_count: u64,
}

impl SweepStepSize {
    fn new(proposed_command_count: u64, growth: i64) -> Self {
        let now = Instant::now();
        let rows = STEP_ROWS_MIN;
        Self {
            reviewed_at: now,
            growth_at_review: growth,
            rows_min: rows,
            last_client_write: None,
            rows,
            proposed_command_count,
        }
    }

    /// Halves the minimum step size if the expiry index has shrunk, and doubles it otherwise.
    fn adjust_rows_min(&mut self, growth: i64) {
        let rows_min =
            if growth < self.growth_at_review { self.rows_min / 2 } else { self.rows_min * 2 };
        self.rows_min = rows_min.clamp(STEP_ROWS_MIN, limits::SWEEP_ROWS_MAX);
        self.reviewed_at = Instant::now();
        self.growth_at_review = growth;
    }

    /// Returns the row limit for the next step, and whether clients are writing.
    fn plan_next_step(&mut self, commands: u64, growth: impl FnOnce() -> i64) -> StepPlan {
        if self.reviewed_at.elapsed() >= STEP_REVIEW_INTERVAL {
            self.adjust_rows_min(growth());
        }

        let rows_min = u64::from(self.rows_min);
        let now = Instant::now();
        let client_commands = commands.saturating_sub(self.proposed_command_count);
        self.last_client_write = if client_commands > 0 {
            Some(now)
        } else {
            self.last_client_write.filter(|written_at| now < *written_at + IDLE_THRESHOLD)
        };

        let rows = match self.last_client_write {
            Some(_) => rows_min + client_commands,
            None => u64::from(2 * self.rows),
        };
        self.rows = rows.min(limits::SWEEP_ROWS_MAX.into()) as u32;

        // Add one to `commands` for the sweep step that is about to be proposed. Otherwise the next
        // call would count that step as a client's command.
        self.proposed_command_count = commands + 1;
        StepPlan {
            rows_min: self.rows_min,
            rows_max: self.rows,
            are_clients_writing: self.last_client_write.is_some(),
        }
    }
}

/// Proposes one step of the expiry sweep. When the sweep is finished or can't continue, returns
/// `StepOutcome::Done` with the delay before the next sweep.
async fn sweep_step(
    replica: &Replica,
    writes: &WriteCoordinator,
    plan: StepPlan,
) -> StepOutcome<Duration> {
    let period = replica.config().sweep_interval;
    if !replica.is_serving_leader() {
        return StepOutcome::Done(period);
    }

    let rows_max = replica.progress().step_limits.limit(StepKind::Expiry, plan.rows_max);
    let result = writes.propose_internal(Operation::Sweep(Sweep { rows_max })).await;
    let Ok(reply) = result else { return StepOutcome::Done(period) };
    match reply.outcome {
        Ok(Success::Swept { more: true, .. }) => {
            let is_busy = has_spent_budget(&reply, rows_max) || writes.is_busy();
            StepOutcome::Continue { delay_factor: plan.delay_factor(rows_max, is_busy) }
        }
        Ok(Success::Swept { reclaimed: 0, .. }) => StepOutcome::Done(period * SWEEP_IDLE_FACTOR),
        _ => StepOutcome::Done(period),
    }
}

/// Returns whether a sweep step stopped before visiting `rows_max` rows, because large rows used up
/// its work budget.
pub(crate) fn has_spent_budget(reply: &Reply, rows_max: u32) -> bool {
    matches!(reply.outcome, Ok(Success::Swept { visited, more: true, .. }) if visited < rows_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_pauses_less_if_its_steps_are_too_small_to_keep_up() {
        let loaded = StepPlan { rows_min: 64, rows_max: 100, are_clients_writing: true };
        assert_eq!([100, 64, 63].map(|rows| loaded.delay_factor(rows, false)), [3, 3, 1]);

        let idle = StepPlan { are_clients_writing: false, ..loaded };
        assert_eq!([false, true].map(|is_busy| idle.delay_factor(100, is_busy)), [0, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn sweep_batch_size_adapts_to_client_load() {
        let mut size = SweepStepSize::new(0, 0);
        let mut next_row_limit = |client_commands| {
            size.plan_next_step(size.proposed_command_count + client_commands, || 0).rows_max
        };
        // The inputs are the numbers of client commands since the previous step, and the outputs
        // are the step sizes in rows. The size doubles while the cluster is idle. Under load, it is
        // 16 rows plus one row per client command, up to 1,000.
        assert_eq!(
            [0, 0, 0, 1, 0, 20, 5_000].map(&mut next_row_limit),
            [32, 64, 128, 17, 16, 36, 1_000]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn sweep_batch_size_grows_with_the_expiry_backlog() {
        let mut size = SweepStepSize::new(0, 0);
        let mut rows = Vec::new();
        for growth in [-1, -2, 5, 5, 6, 7, 8, 9, 10, 4, 3] {
            sleep(STEP_REVIEW_INTERVAL).await;
            rows.push(size.plan_next_step(size.proposed_command_count + 1, || growth).rows_max);
        }
        assert_eq!(rows, [17, 17, 33, 65, 129, 257, 513, 1_000, 1_000, 501, 251]);
    }
}
