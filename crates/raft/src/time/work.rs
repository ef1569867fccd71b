//! Converts between counted work and the time that it may take.

use std::time::Duration;

use jeton_core::budget::Work;

/// The costly work that a tenant may do in a second: four commands with their whole budget.
pub(crate) const WORK_PER_SECOND: Work = Work(4 * Work::COMMAND.0);
/// A tenant's costly work may keep a thread busy for one part of its time in this many.
const TIME_PARTS: u128 = 6;
/// The same for [heavy](Work::HEAVY) work: others notice each such wait.
const HEAVY_TIME_PARTS: u128 = 16;

/// What costly work counts as for a pace, if it took this long. Prices can't know whether rows came
/// from the disk, or how busy the machine is.
#[must_use]
pub fn timed_work(counted: Work, took: Duration) -> Work {
    let parts = if counted > Work::HEAVY { HEAVY_TIME_PARTS } else { TIME_PARTS };
    let work = took.as_nanos() * parts * u128::from(WORK_PER_SECOND.0) / 1_000_000_000;
    counted.max(Work(u64::try_from(work).unwrap_or(u64::MAX)))
}
