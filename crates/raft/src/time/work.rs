//! Converts the measured running time of a command into work units, for pacing.

use std::time::Duration;

use jeton_core::budget::Work;

/// A tenant's rate limit for costly work. It equals four commands per second that each use their
/// whole budget.
pub(crate) const WORK_PER_SECOND: Work = Work(4 * Work::COMMAND.0);
/// Limits a tenant's costly commands and reads to the fraction `1 / TIME_SHARE_DIVISOR` of one
/// thread's time.
const TIME_SHARE_DIVISOR: u128 = 6;
/// Limits a tenant's [heavy](Work::HEAVY) work to the fraction `1 / HEAVY_TIME_SHARE_DIVISOR` of
/// one thread's time. This is stricter than [`TIME_SHARE_DIVISOR`], because heavy work noticeably
/// delays other callers.
const HEAVY_TIME_SHARE_DIVISOR: u128 = 16;

/// Returns the work to count against a tenant's rate limit: `static_cost`, or the work that
/// corresponds to the running time `elapsed` if that is more. `static_cost` is based on fixed
/// costs, so it doesn't reflect reads from disk or a busy machine.
#[must_use]
pub fn timed_work(static_cost: Work, elapsed: Duration) -> Work {
    let divisor =
        if static_cost > Work::HEAVY { HEAVY_TIME_SHARE_DIVISOR } else { TIME_SHARE_DIVISOR };
    // With a divisor of 6, running for 1/6 s uses up one second of the tenant's rate limit.
    let work = elapsed.as_nanos() * divisor * u128::from(WORK_PER_SECOND.0) / 1_000_000_000;
    static_cost.max(Work(u64::try_from(work).unwrap_or(u64::MAX)))
}
