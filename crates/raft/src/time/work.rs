//! Converts the measured running time of a command into work units, for pacing.

use std::time::Duration;

use jeton_core::budget::Work;

/// A tenant's rate limit for costly work. It equals four commands per second that each use their
/// whole budget.
pub(crate) const WORK_PER_SECOND: Work = Work(4 * Work::COMMAND.0);
/// A tenant's costly work may use a thread's time divided by this number.
const TIME_SHARE_DIVISOR: u128 = 6;
/// Replaces [`TIME_SHARE_DIVISOR`] for [heavy](Work::HEAVY) work, which gets a smaller share of a
/// thread's time because it noticeably delays other callers.
const HEAVY_TIME_SHARE_DIVISOR: u128 = 16;

/// Returns the work to charge for pacing: the counted work, or more if it ran slowly. Static costs
/// can't reflect whether rows came from the disk, or how busy the machine is.
#[must_use]
pub fn timed_work(counted: Work, elapsed: Duration) -> Work {
    let divisor = if counted > Work::HEAVY { HEAVY_TIME_SHARE_DIVISOR } else { TIME_SHARE_DIVISOR };
    let work = elapsed.as_nanos() * divisor * u128::from(WORK_PER_SECOND.0) / 1_000_000_000;
    counted.max(Work(u64::try_from(work).unwrap_or(u64::MAX)))
}
