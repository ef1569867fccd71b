//! Detects stalls of this process: it was stopped, swapped out, or its machine was suspended.
//! Requests that arrive during a stall wait in the sockets, and their measured age doesn't include
//! that wait. A stall's length is only an upper bound for the wait, so it must never extend the
//! grace period in which a rotated refresh token may be presented again.
//!
//! After a stall, the node needs some time to read the waiting requests from its sockets. This
//! period is the *drain window*. A write that is read within the window may have waited, so the
//! stall's length is subtracted from its deadline. A write that is read later keeps its deadline.
//! For example, right after a stall of 3 s, a write with a timeout of 5 s has 2 s left, and one
//! with a timeout of 2 s is declined.
//!
//! A further stall extends the window, because no socket is read meanwhile. Of several stalls, only
//! the long ones are added up. Otherwise the many short stalls of a busy machine would make it
//! decline new writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, millis};
use jeton_core::outages;
use jeton_core::planted::PlantedFault;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::clock::Clock;
use crate::types::errors::ProposeError;

/// The process counts as having stalled if more than this time passes between two polls of the
/// stall detector.
const STALL_THRESHOLD: Duration = Duration::from_millis(300);
/// Time that the node needs after a stall to read the requests that waited in its sockets.
pub(crate) const SOCKET_DRAIN_WINDOW: Duration =
    Duration::from_millis(outages::STALL_RECOVERY_PERIOD.0);
/// The time that the process is assumed to spend reading its sockets even during a stall. Without
/// this assumption, back-to-back stalls would make all later requests count as delayed by the first
/// stall.
const DRAIN_PROGRESS_PER_STALL: Duration = Duration::from_millis(100);
/// If a write may have waited through several stalls of this process, the durations of the stalls
/// are added up. Only stalls of at least this length count towards the sum.
const LONG_STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// Maximum number of recorded stalls. Enough to cover more than a minute.
const STALL_HISTORY_MAX: usize = 256;

/// Detects and records the stalls of this process.
pub(crate) struct StallDetector {
    clock: Arc<dyn Clock>,
    history: Mutex<StallHistory>,
}

struct StallHistory {
    last_sample: ClockSample,
    /// The recorded stalls, oldest first.
    stalls: VecDeque<Stall>,
}

/// Two clock readings from a moment at which the process ran. `uptime` keeps advancing while the
/// machine is suspended, but `instant` does not.
#[derive(Clone, Copy)]
struct ClockSample {
    uptime: Duration,
    instant: Instant,
}

#[derive(Clone, Copy)]
struct Stall {
    start: ClockSample,
    end: ClockSample,
    /// When the node began to read the requests that piled up in its sockets during this stall.
    /// That is the end of the stall, but each further stall that interrupts the reading moves this
    /// time later.
    drain_start: Instant,
}

/// The stalls that may have delayed a group of requests. Usually empty.
pub(crate) struct RecentStalls(Vec<Stall>);

impl StallDetector {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let last_sample = ClockSample { uptime: clock.uptime(), instant: Instant::now() };
        Self { clock, history: Mutex::new(StallHistory { last_sample, stalls: VecDeque::new() }) }
    }

    /// Records that the process is running. Must be called at intervals well below
    /// [`STALL_THRESHOLD`]. Returns how long a stall may have delayed a request that is read now.
    pub(crate) fn poll(&self) -> DurationMs {
        let history = self.record_sample();
        let now = history.last_sample;
        let Some(oldest_stall) = history.stalls_since(now.instant).last() else {
            return DurationMs(0);
        };
        DurationMs(millis(now.uptime.saturating_sub(oldest_stall.start.uptime)))
    }

    /// Returns the stalls that may have delayed requests read at `received` or later.
    pub(crate) fn stalls_since(&self, received: Instant) -> RecentStalls {
        RecentStalls(self.record_sample().stalls_since(received).copied().collect())
    }

    /// Reads the clocks, and records a stall if too much time has passed since the previous sample.
    /// Returns the locked history.
    fn record_sample(&self) -> MutexGuard<'_, StallHistory> {
        let mut history = self.history.lock();
        let end = ClockSample { uptime: self.clock.uptime(), instant: Instant::now() };
        let start = std::mem::replace(&mut history.last_sample, end);
        let gap = Stall { start, end, drain_start: end.instant };

        // `UnnoticedStandstill` is a deliberate bug that tests can enable.
        if gap.length() > STALL_THRESHOLD && !PlantedFault::UnnoticedStandstill.is_planted() {
            // The node may still have been reading requests that piled up during earlier stalls.
            // This stall has interrupted the reading, so postpone the time at which it counts as
            // finished.
            for earlier in &mut history.stalls {
                if start.instant < earlier.drained_at() {
                    earlier.drain_start +=
                        (end.instant - start.instant).saturating_sub(DRAIN_PROGRESS_PER_STALL);
                }
            }

            if history.stalls.len() == STALL_HISTORY_MAX {
                history.stalls.pop_front();
            }
            history.stalls.push_back(gap);
        }

        history
    }
}

impl StallHistory {
    /// Returns the stalls that are recent enough to have delayed a request that was read from its
    /// socket at `received`, newest first.
    fn stalls_since(&self, received: Instant) -> impl Iterator<Item = &Stall> {
        let is_recent = move |stall: &&Stall| received < stall.drain_start + SOCKET_DRAIN_WINDOW;
        // Skip the scan if even the newest stall is too old to have delayed the request.
        let is_newest_recent = self.stalls.back().is_some_and(|newest| is_recent(&newest));
        let count = if is_newest_recent { STALL_HISTORY_MAX } else { 0 };
        self.stalls.iter().rev().take(count).filter(is_recent)
    }
}

impl Stall {
    fn length(&self) -> Duration {
        self.end.uptime.saturating_sub(self.start.uptime)
    }

    /// Returns the time by which all requests that this stall delayed have been read. Reading them
    /// is assumed to take no longer than the stall itself.
    fn drained_at(&self) -> Instant {
        self.drain_start + self.length().min(SOCKET_DRAIN_WINDOW)
    }

    /// Returns how long this stall may have delayed a request beyond what the request's measured
    /// age shows. The age only counts from `received`, when the request was read from its socket.
    fn uncounted_delay(&self, received: Instant) -> Duration {
        let already_counted_time =
            self.end.instant.saturating_duration_since(self.start.instant.max(received));
        self.length().saturating_sub(already_counted_time)
    }
}

impl RecentStalls {
    /// Returns the deadline of a write that was read at `received`, minus the time that stalls may
    /// have delayed it. Fails if that deadline has passed, because the caller may have given up.
    pub(crate) fn shorten_deadline(
        &self,
        received: Instant,
        deadline: Instant,
        now: Instant,
    ) -> Result<Instant, ProposeError> {
        if deadline <= now {
            return Err(ProposeError::DeadlineExceeded { sent: false });
        }

        // The delay is the longest single stall or the sum of the long stalls, whichever is
        // greater.
        let relevant_stalls = self.0.iter().filter(|stall| received < stall.drained_at());
        let long_stalls =
            relevant_stalls.clone().filter(|stall| stall.length() >= LONG_STALL_THRESHOLD);
        let long_stalls_total: Duration =
            long_stalls.map(|stall| stall.uncounted_delay(received)).sum();
        let longest_stall = relevant_stalls.max_by_key(|stall| stall.uncounted_delay(received));
        let Some(longest_stall) = longest_stall else { return Ok(deadline) };
        // A deliberate bug that tests can enable: stalls don't shorten the deadline.
        if PlantedFault::LateWrite.is_planted() {
            return Ok(deadline);
        }

        let delay = longest_stall.uncounted_delay(received).max(long_stalls_total);
        if let Some(propose_by) = deadline.checked_sub(delay)
            && propose_by > now
        {
            return Ok(propose_by);
        }
        let retry_after = longest_stall.drained_at().saturating_duration_since(now);
        Err(ProposeError::NotProposed { retry_after })
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::UnixMs;
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Follows tokio's paused time, plus simulated suspensions.
    struct TestClock {
        began: Instant,
        suspended_for: Mutex<Duration>,
    }

    impl Clock for TestClock {
        fn wall(&self) -> UnixMs {
            UnixMs(0)
        }

        fn uptime(&self) -> Duration {
            self.began.elapsed() + *self.suspended_for.lock()
        }
    }

    fn new_detector() -> (Arc<TestClock>, StallDetector) {
        let clock = Arc::new(TestClock { began: Instant::now(), suspended_for: Mutex::default() });
        (Arc::clone(&clock), StallDetector::new(clock))
    }

    /// Simulates running without a stall for the given tenths of a second.
    async fn run_for(stalls: &StallDetector, tenths: u32) {
        for _ in 0..tenths {
            stalls.poll();
            advance(SECOND / 10).await;
        }
    }

    /// Returns the time left to propose a write, or `None` if the write is declined.
    fn remaining_time(
        stalls: &StallDetector,
        received: Instant,
        timeout: Duration,
    ) -> Option<Duration> {
        let now = Instant::now();
        let propose_by =
            stalls.stalls_since(received).shorten_deadline(received, received + timeout, now);
        propose_by.ok().map(|propose_by| propose_by - now)
    }

    #[tokio::test(start_paused = true)]
    async fn process_stall_shortens_the_deadline_of_writes_received_right_after_the_stall() {
        let (_, stalls) = new_detector();
        advance(SECOND * 8).await;
        let resumed_at = Instant::now();
        assert_eq!(remaining_time(&stalls, resumed_at, SECOND * 5), None);
        assert_eq!(remaining_time(&stalls, resumed_at, SECOND * 10), Some(SECOND * 2));

        // Two seconds later, the write that waited through the stall has used up its timeout. A
        // write that arrives now keeps its full timeout.
        run_for(&stalls, 20).await;
        assert_eq!(
            remaining_time(&stalls, resumed_at, SECOND * 10),
            None,
            "the stall and the time in the queue together use up the timeout"
        );
        assert_eq!(remaining_time(&stalls, Instant::now(), SECOND), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_of_a_write_is_shortened_by_the_sum_of_consecutive_long_stalls() {
        for seconds in [&[6, 3][..], &[3, 3], &[2, 2, 2]] {
            let (_, stalls) = new_detector();
            for length in seconds {
                advance(SECOND * *length).await;
                stalls.poll();
            }

            assert_eq!(remaining_time(&stalls, Instant::now(), SECOND * 5), None, "{seconds:?}");
            run_for(&stalls, 20).await;
            assert_eq!(
                remaining_time(&stalls, Instant::now(), SECOND),
                Some(SECOND),
                "{seconds:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stall_is_deducted_from_a_write_timeout_only_once() {
        let (clock, stalls) = new_detector();
        let received_at = Instant::now();
        advance(SECOND * 3).await;
        assert_eq!(remaining_time(&stalls, received_at, SECOND * 5), Some(SECOND * 2));

        *clock.suspended_for.lock() = SECOND;
        assert_eq!(remaining_time(&stalls, received_at, SECOND * 5), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn many_short_stalls_shorten_a_deadline_no_more_than_a_single_stall_does() {
        let (_, stalls) = new_detector();
        for _ in 0..2 * STALL_HISTORY_MAX {
            advance(SECOND / 2).await;
            assert_eq!(remaining_time(&stalls, Instant::now(), SECOND), Some(SECOND / 2));
        }

        run_for(&stalls, 5).await;
        assert_eq!(remaining_time(&stalls, Instant::now(), SECOND / 10), Some(SECOND / 10));
    }
}
