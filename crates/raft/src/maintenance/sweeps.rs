//! The leader's regular proposals: digests of the whole state, and sweeps that remove expired rows.

use std::time::Duration;

use jeton_core::command::{Operation, Sweep};
use jeton_core::limits;
use jeton_core::reply::{Done, Reply};
use tokio::time::{Instant, sleep, sleep_until};

use super::steps::{self, Next};
use crate::replica::Replica;
use crate::write::Writes;

/// After a sweep that found nothing, the next one waits this many times longer.
const SWEEP_IDLE_FACTOR: u32 = 10;
/// For this many periods, a sweep waits for a moment without clients. Then it runs anyway: space
/// must come back even if the load never ends.
const SWEEP_PUT_OFF_MAX: u32 = 5;
/// Under load, a step is followed by a pause of this many times its work.
const SWEEP_REST_FACTOR: u32 = 3;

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
            pause = steps::repeat(replica, || step(replica, writes)).await;
        }
    }
}

/// Runs one step. The last one returns how long the next sweep may wait.
async fn step(replica: &Replica, writes: &Writes) -> Next<Duration> {
    let period = replica.config().sweep_every;
    if !replica.leads_and_serves() {
        return Next::Done(period);
    }
    let sweep = Sweep { rows_max: limits::SWEEP_ROWS_MAX };
    let swept = writes.propose_own(Operation::Sweep(sweep)).await;
    let is_costly = swept.as_ref().is_ok_and(|it| has_spent_budget(it, limits::SWEEP_ROWS_MAX));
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
