//! The leader's regular proposals: digests of the whole state, and sweeps that remove expired rows.

use std::time::Duration;

use jeton_core::command::{Operation, Sweep};
use jeton_core::limits;
use jeton_core::reply::{Done, Reply};
use tokio::time::{Instant, sleep, sleep_until};

use super::steps::{self, Next};
use crate::replica::Replica;
use crate::replica::distances::FAR;
use crate::write::Writes;

/// After a sweep that found nothing, the next one waits this many times longer.
const SWEEP_IDLE_FACTOR: u32 = 10;
/// For this many periods, a sweep waits for a moment without clients. Then it runs anyway: space
/// must come back even if the load never ends.
const SWEEP_PUT_OFF_MAX: u32 = 5;
/// Under load, a step is followed by a pause of this many times its work.
const SWEEP_REST_FACTOR: u32 = 3;
/// Rows of a step among clients' commands, which wait for it.
const STEP_ROWS_MIN: u32 = 32;
/// Further rows for each command since the last step, so that the sweep outruns the usual load.
const STEP_ROWS_PER_COMMAND: u64 = 2;
/// A sweep that doesn't come to an end doubles its smallest step this often.
const STEP_DOUBLES_EVERY: Duration = Duration::from_secs(45);

/// As leader, proposes a digest whenever something has changed.
pub(crate) async fn run_digests(replica: &Replica, writes: &Writes) {
    let every = replica.config().digest_every;
    let (mut due, mut digested) = (Instant::now() + every, 0);
    // Zero turns it off.
    while !every.is_zero() {
        sleep_until(due).await;
        due = Instant::now() + every;
        let applied = replica.applied_now();
        if replica.leads_and_serves() && applied > digested {
            let done = writes.propose_own(Operation::DigestAt).await;
            digested = applied + u64::from(done.is_ok());
        }
    }
}

/// As leader, sweeps expired rows.
pub(crate) async fn run(replica: &Replica, writes: &Writes) {
    let period = replica.config().sweep_every;
    let (mut pause, mut put_off) = (period, 0);
    // Zero turns it off.
    while !pause.is_zero() {
        sleep(std::mem::replace(&mut pause, period)).await;
        if writes.is_busy() && put_off < SWEEP_PUT_OFF_MAX {
            put_off += 1;
        } else {
            put_off = 0;
            let mut size = StepSize::new(writes.counts()[1]);
            let next = || match replica.distances().of_calls() < FAR {
                true => step(replica, writes, size.next(writes.counts()[1])),
                // Even the largest step is short beside a round trip.
                false => step(replica, writes, limits::SWEEP_ROWS_MAX),
            };
            pause = steps::repeat(replica, next).await;
        }
    }
}

/// Keeps the steps of a sweep small while clients write, and lets them grow while none does.
struct StepSize {
    began: Instant,
    rows: u32,
    /// All commands that were proposed, up to and including the last step.
    commands: u64,
}

impl StepSize {
    fn new(commands: u64) -> Self {
        Self { began: Instant::now(), rows: STEP_ROWS_MIN, commands }
    }

    fn next(&mut self, commands: u64) -> u32 {
        let doubled = self.began.elapsed().as_secs() / STEP_DOUBLES_EVERY.as_secs();
        let least = u64::from(STEP_ROWS_MIN) << doubled.min(16);
        let rows = match commands.saturating_sub(self.commands) {
            0 => u64::from(2 * self.rows),
            others => least + others * STEP_ROWS_PER_COMMAND,
        };
        (self.rows, self.commands) = (rows.min(limits::SWEEP_ROWS_MAX.into()) as u32, commands + 1);
        self.rows
    }
}

/// Runs one step. The last one returns how long the next sweep may wait.
async fn step(replica: &Replica, writes: &Writes, rows_max: u32) -> Next<Duration> {
    let period = replica.config().sweep_every;
    if !replica.leads_and_serves() {
        return Next::Done(period);
    }
    let swept = writes.propose_own(Operation::Sweep(Sweep { rows_max })).await;
    let is_costly = swept.as_ref().is_ok_and(|it| has_spent_budget(it, rows_max));
    match swept.map(|reply| reply.outcome) {
        Ok(Ok(Done::Swept { more: true, .. })) if is_costly || writes.is_busy() => {
            Next::Rest(SWEEP_REST_FACTOR)
        }
        Ok(Ok(Done::Swept { more: true, .. })) => Next::Rest(0),
        Ok(Ok(Done::Swept { reclaimed: 0, .. })) => Next::Done(period * SWEEP_IDLE_FACTOR),
        _ => Next::Done(period),
    }
}

/// Whether a step of a sweep has ended before its `rows_max`, because its rows were large.
pub(crate) fn has_spent_budget(reply: &Reply, rows_max: u32) -> bool {
    matches!(reply.outcome, Ok(Done::Swept { visited, more: true, .. }) if visited < rows_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_follow_the_load_and_grow_without_one() {
        let mut size = StepSize::new(0);
        let rows = [0, 0, 0, 0, 0, 1, 20, 5_000].map(|others| size.next(size.commands + others));
        assert_eq!(rows, [64, 128, 256, 512, 1_000, 34, 72, 1_000]);
        sleep(STEP_DOUBLES_EVERY * 5).await;
        assert_eq!(size.next(size.commands + 1), 1_000, "one command may create many rows");
    }
}
