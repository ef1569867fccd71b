//! Detects stalls of this process: it was stopped, swapped out, or its machine was suspended.
//! Requests that arrived meanwhile have waited in its sockets, and no clock has counted that time.
//! A stall's length is only an upper bound for the wait, so it must never extend a grace.
//!
//! The time counts against the deadline of each write that may have waited:
//!
//! ```text
//!  ──────┤   stall    ├─ sockets are read ─┤──────────────────
//!          a write read by then is charged   later ones are new
//! ```
//!
//! No socket is read during a further stall, so the window for reading grows. Only long stalls are
//! added up. Otherwise a busy machine would decline fresh writes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, millis};
use jeton_core::outages;
use jeton_core::planted::Fault;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::clock::Clock;
use crate::types::errors::ProposeError;

/// A longer gap between two polls counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(300);
/// Time that the node needs after a stall to read the requests that waited in its sockets.
pub(crate) const SOCKET_DRAIN_WINDOW: Duration =
    Duration::from_millis(outages::STALL_RECOVERY_PERIOD.0);
/// The part of each stall that counts as running time, so that the drain window always ends.
const DRAIN_PROGRESS_PER_STALL: Duration = Duration::from_millis(100);
/// Stalls of at least this length are added up.
const LONG_STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// Maximum number of recorded stalls. Enough to cover more than a minute.
const STALL_HISTORY_MAX: usize = 256;

/// Detects and records the stalls of this process.
pub(crate) struct StallDetector {
    clock: Arc<dyn Clock>,
    inner: Mutex<StallHistory>,
}

struct StallHistory {
    last: ClockSample,
    /// Oldest first.
    stalls: VecDeque<Stall>,
}

/// A moment at which the process ran. Only the uptime counts a suspension of the machine.
#[derive(Clone, Copy)]
struct ClockSample {
    uptime: Duration,
    instant: Instant,
}

#[derive(Clone, Copy)]
struct Stall {
    began: ClockSample,
    ended: ClockSample,
    /// Start of the socket drain window: the end of this stall, postponed by later stalls.
    drain_start: Instant,
}

/// The stalls that may have delayed a group of requests. Usually empty.
pub(crate) struct RecentStalls(Vec<Stall>);

impl StallDetector {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let last = ClockSample { uptime: clock.uptime(), instant: Instant::now() };
        Self { clock, inner: Mutex::new(StallHistory { last, stalls: VecDeque::new() }) }
    }

    /// Records that the process is running. Must be called at intervals well below
    /// [`STALL_THRESHOLD`]. Returns how long a stall may have delayed a request that is read now.
    pub(crate) fn poll(&self) -> DurationMs {
        let history = self.record_sample();
        let began =
            history.since(history.last.instant).last().map_or(history.last, |oldest| oldest.began);
        DurationMs(millis(history.last.uptime.saturating_sub(began.uptime)))
    }

    /// Returns the stalls that may have delayed requests read at `received` or later.
    pub(crate) fn since(&self, received: Instant) -> RecentStalls {
        RecentStalls(self.record_sample().since(received).copied().collect())
    }

    fn record_sample(&self) -> MutexGuard<'_, StallHistory> {
        let mut history = self.inner.lock();
        let ended = ClockSample { uptime: self.clock.uptime(), instant: Instant::now() };
        let began = std::mem::replace(&mut history.last, ended);
        let gap = Stall { began, ended, drain_start: ended.instant };
        if gap.length() > STALL_THRESHOLD && !Fault::UnnoticedStandstill.is_planted() {
            for earlier in &mut history.stalls {
                if began.instant < earlier.drained_at() {
                    earlier.drain_start +=
                        (ended.instant - began.instant).saturating_sub(DRAIN_PROGRESS_PER_STALL);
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
    /// Returns the stalls whose drain window ends after `received`, newest first.
    fn since(&self, received: Instant) -> impl Iterator<Item = &Stall> {
        let is_recent = move |gap: &&Stall| received < gap.drain_start + SOCKET_DRAIN_WINDOW;
        // Fast path: if the newest stall is not recent, no stall is.
        let count = self.stalls.back().filter(is_recent).map_or(0, |_| STALL_HISTORY_MAX);
        self.stalls.iter().rev().take(count).filter(is_recent)
    }
}

impl Stall {
    fn length(&self) -> Duration {
        self.ended.uptime.saturating_sub(self.began.uptime)
    }

    /// Returns the time by which all delayed requests have been read. A short stall drains sooner.
    fn drained_at(&self) -> Instant {
        self.drain_start + self.length().min(SOCKET_DRAIN_WINDOW)
    }

    /// Returns the part of this stall not yet charged to a request that was read at `received`.
    fn uncounted_delay(&self, received: Instant) -> Duration {
        let counted =
            self.ended.instant.saturating_duration_since(self.began.instant.max(received));
        self.length().saturating_sub(counted)
    }
}

impl RecentStalls {
    /// Returns when the caller of a write that was read at `received` may give up, or fails if
    /// that may have happened by `now`.
    pub(crate) fn shorten_deadline(
        &self,
        received: Instant,
        deadline: Instant,
        now: Instant,
    ) -> Result<Instant, ProposeError> {
        if deadline <= now {
            return Err(ProposeError::DeadlineExceeded { sent: false });
        }
        let delays = self.0.iter().filter(|gap| received < gap.drained_at());
        let long_stalls = delays.clone().filter(|gap| gap.length() >= LONG_STALL_THRESHOLD);
        let sum: Duration = long_stalls.map(|gap| gap.uncounted_delay(received)).sum();
        let longest = delays.max_by_key(|gap| gap.uncounted_delay(received));
        let Some(longest) = longest.filter(|_| !Fault::LateWrite.is_planted()) else {
            return Ok(deadline);
        };
        let retry_after = longest.drained_at().saturating_duration_since(now);
        let shortened = deadline.checked_sub(longest.uncounted_delay(received).max(sum));
        shortened
            .filter(|propose_by| *propose_by > now)
            .ok_or(ProposeError::NotProposed { retry_after })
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

    fn start() -> (Arc<TestClock>, StallDetector) {
        let clock = Arc::new(TestClock { began: Instant::now(), suspended_for: Mutex::default() });
        (Arc::clone(&clock), StallDetector::new(clock))
    }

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
        let propose_by = stalls.since(received).shorten_deadline(received, received + timeout, now);
        propose_by.ok().map(|propose_by| propose_by - now)
    }

    #[tokio::test(start_paused = true)]
    async fn stall_shortens_deadlines_of_writes_read_after_it() {
        let (_, stalls) = start();
        advance(SECOND * 8).await;
        let woke = Instant::now();
        assert_eq!(remaining_time(&stalls, woke, SECOND * 5), None);
        assert_eq!(remaining_time(&stalls, woke, SECOND * 10), Some(SECOND * 2));
        run_for(&stalls, 20).await;
        assert_eq!(
            remaining_time(&stalls, woke, SECOND * 10),
            None,
            "it has waited for a leader, too"
        );
        assert_eq!(remaining_time(&stalls, Instant::now(), SECOND), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn consecutive_long_stalls_are_added_up() {
        for seconds in [&[6, 3][..], &[3, 3], &[2, 2, 2]] {
            let (_, stalls) = start();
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
    async fn a_queued_write_is_charged_once_for_a_pause_or_a_suspension() {
        let (clock, stalls) = start();
        let received = Instant::now();
        advance(SECOND * 3).await;
        assert_eq!(remaining_time(&stalls, received, SECOND * 5), Some(SECOND * 2));
        *clock.suspended_for.lock() = SECOND;
        assert_eq!(remaining_time(&stalls, received, SECOND * 5), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn short_stalls_are_not_added_up() {
        let (_, stalls) = start();
        for _ in 0..2 * STALL_HISTORY_MAX {
            advance(SECOND / 2).await;
            assert_eq!(remaining_time(&stalls, Instant::now(), SECOND), Some(SECOND / 2));
        }
        run_for(&stalls, 5).await;
        assert_eq!(remaining_time(&stalls, Instant::now(), SECOND / 10), Some(SECOND / 10));
    }
}
