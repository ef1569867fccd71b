//! The leader's regular proposals: digests of the whole state, and sweeps that remove expired rows.

use std::time::Duration;

use jeton_core::command::{Operation, Sweep};
use jeton_core::limits;
use jeton_core::reply::{Done, Reply};
use tokio::time::Instant;

use crate::replica::Replica;
use crate::write::Writes;

/// After a sweep that found nothing, the next one waits this many times longer.
const SWEEP_IDLE_FACTOR: u32 = 10;
/// For this many periods, a sweep waits for a moment without clients. Then it runs anyway: space
/// must come back even if the load never ends.
const SWEEP_PUT_OFF_MAX: u32 = 5;
/// Under load, a sweep is followed by a pause of this many times its duration.
const SWEEP_REST_FACTOR: u32 = 3;

/// As leader, proposes digests and sweeps.
pub(crate) async fn run(replica: &Replica, writes: &Writes) {
    let (digest_every, sweep_every) = (replica.config().digest_every, replica.config().sweep_every);
    // Zero turns it off.
    let after = |every: Duration| (!every.is_zero()).then(|| Instant::now() + every);
    let (mut digest_due, mut sweep_due) = (after(digest_every), after(sweep_every));
    let (mut digested, mut put_off) = (0, 0);
    while let Some(due) = digest_due.into_iter().chain(sweep_due).min() {
        tokio::time::sleep_until(due).await;
        let now = Instant::now();
        let leads = replica.leads_and_serves();
        if digest_due.is_some_and(|due| now >= due) {
            digest_due = after(digest_every);
            let applied = replica.applied_now();
            // An idle cluster needs no new digest.
            if leads && applied > digested {
                let done = writes.propose_own(Operation::DigestAt).await;
                digested = applied + u64::from(done.is_ok());
            }
        }
        if sweep_due.is_some_and(|due| now >= due) {
            let pause =
                if leads { sweep(replica, writes, &mut put_off).await } else { sweep_every };
            sweep_due = Some(Instant::now() + pause);
        }
    }
}

/// Runs one sweep, unless clients need the log. Returns how long the next one may wait.
/// `put_off` counts how often clients had priority.
async fn sweep(replica: &Replica, writes: &Writes, put_off: &mut u32) -> Duration {
    let period = replica.config().sweep_every;
    let busy = writes.clients_write();
    if busy && *put_off < SWEEP_PUT_OFF_MAX {
        *put_off += 1;
        return period;
    }
    let began = Instant::now();
    let sweep = Sweep { rows_max: limits::SWEEP_ROWS_MAX };
    let swept = writes.propose_own(Operation::Sweep(sweep)).await;
    let is_costly = swept.as_ref().is_ok_and(|it| has_spent_budget(it, limits::SWEEP_ROWS_MAX));
    let pause = match swept.map(|reply| reply.outcome) {
        // A sweep that was put off has to finish before the next one can be put off.
        Ok(Ok(Done::Swept { more: true, .. })) if busy || is_costly => {
            return began.elapsed() * SWEEP_REST_FACTOR;
        }
        Ok(Ok(Done::Swept { more: true, .. })) => return Duration::ZERO,
        Ok(Ok(Done::Swept { reclaimed: 0, .. })) => period * SWEEP_IDLE_FACTOR,
        _ => period,
    };
    *put_off = 0;
    pause
}

/// Whether a step of a sweep has ended before its `rows_max`, because its rows were large.
pub(crate) fn has_spent_budget(reply: &Reply, rows_max: u32) -> bool {
    matches!(reply.outcome, Ok(Done::Swept { visited, more: true, .. }) if visited < rows_max)
}
