//! Converts between counted work and the time that it may take.

use std::time::Duration;

use jeton_core::budget::Work;

/// The costly work that a tenant may do in a second: four commands with their whole budget.
pub(crate) const WORK_PER_SECOND: Work = Work(4 * Work::COMMAND.0);
/// A tenant's costly work may use 1/N of a thread's time.
const TIME_SHARE_DIVISOR: u128 = 6;
/// [Heavy](Work::HEAVY) work gets a smaller share, because it noticeably delays other callers.
const HEAVY_TIME_SHARE_DIVISOR: u128 = 16;

/// Returns the work to charge for pacing: the counted work, or more if it ran slowly. Static costs
/// can't reflect whether rows came from the disk, or how busy the machine is.
#[must_use]
pub fn timed_work(counted: Work, elapsed: Duration) -> Work {
    let divisor = if counted > Work::HEAVY { HEAVY_TIME_SHARE_DIVISOR } else { TIME_SHARE_DIVISOR };
    let work = elapsed.as_nanos() * divisor * u128::from(WORK_PER_SECOND.0) / 1_000_000_000;
    counted.max(Work(u64::try_from(work).unwrap_or(u64::MAX)))
}
