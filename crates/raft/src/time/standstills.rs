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
const GAP_MAX: Duration = Duration::from_millis(300);
/// Time that the node needs after a stall to read the requests that waited in its sockets.
pub(crate) const SOCKETS_READ_WITHIN: Duration = Duration::from_millis(outages::RECOVERY.0);
/// The part of each stall that counts as running time, so that the drain window always ends.
const RUNNING_PART: Duration = Duration::from_millis(100);
/// Stalls of at least this length are added up.
const LONG_STANDSTILL: Duration = Duration::from_secs(1);
/// Maximum number of recorded stalls. Enough to cover more than a minute.
const REMEMBERED_MAX: usize = 256;

/// Detects and records the stalls of this process.
pub(crate) struct Standstills {
    clock: Arc<dyn Clock>,
    inner: Mutex<Looks>,
}

struct Looks {
    last: Look,
    /// Oldest first.
    standstills: VecDeque<Standstill>,
}

/// A moment at which the process ran. Only the uptime counts a suspension of the machine.
#[derive(Clone, Copy)]
struct Look {
    uptime: Duration,
    at: Instant,
}

#[derive(Clone, Copy)]
struct Standstill {
    began: Look,
    ended: Look,
    /// Start of the socket drain window: the end of this stall, postponed by later stalls.
    reading_since: Instant,
}

/// The stalls that may have delayed a group of requests. Usually empty.
pub(crate) struct RecentStandstills(Vec<Standstill>);

impl Standstills {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let last = Look { uptime: clock.uptime(), at: Instant::now() };
        Self { clock, inner: Mutex::new(Looks { last, standstills: VecDeque::new() }) }
    }

    /// Records that the process is running. Must be called at intervals well below
    /// [`STALL_THRESHOLD`]. Returns how long a stall may have delayed a request that is read now.
    pub(crate) fn look(&self) -> DurationMs {
        let looks = self.record_look();
        let began = looks.since(looks.last.at).last().map_or(looks.last, |oldest| oldest.began);
        DurationMs(millis(looks.last.uptime.saturating_sub(began.uptime)))
    }

    /// Returns the stalls that may have delayed requests read at `received` or later.
    pub(crate) fn since(&self, received: Instant) -> RecentStandstills {
        RecentStandstills(self.record_look().since(received).copied().collect())
    }

    fn record_look(&self) -> MutexGuard<'_, Looks> {
        let mut looks = self.inner.lock();
        let ended = Look { uptime: self.clock.uptime(), at: Instant::now() };
        let began = std::mem::replace(&mut looks.last, ended);
        let gap = Standstill { began, ended, reading_since: ended.at };
        if gap.length() > GAP_MAX && !Fault::UnnoticedStandstill.is_planted() {
            for earlier in &mut looks.standstills {
                if began.at < earlier.read_by() {
                    earlier.reading_since += (ended.at - began.at).saturating_sub(RUNNING_PART);
                }
            }
            if looks.standstills.len() == REMEMBERED_MAX {
                looks.standstills.pop_front();
            }
            looks.standstills.push_back(gap);
        }
        looks
    }
}

impl Looks {
    /// Returns the stalls whose drain window ends after `received`, newest first.
    fn since(&self, received: Instant) -> impl Iterator<Item = &Standstill> {
        let is_recent = move |gap: &&Standstill| received < gap.reading_since + SOCKETS_READ_WITHIN;
        // Fast path: if the newest stall is not recent, no stall is.
        let count = self.standstills.back().filter(is_recent).map_or(0, |_| REMEMBERED_MAX);
        self.standstills.iter().rev().take(count).filter(is_recent)
    }
}

impl Standstill {
    fn length(&self) -> Duration {
        self.ended.uptime.saturating_sub(self.began.uptime)
    }

    /// Returns the time by which all delayed requests have been read. A short stall drains sooner.
    fn read_by(&self) -> Instant {
        self.reading_since + self.length().min(SOCKETS_READ_WITHIN)
    }

    /// Returns the part of this stall not yet charged to a request that was read at `received`.
    fn uncounted(&self, received: Instant) -> Duration {
        let counted = self.ended.at.saturating_duration_since(self.began.at.max(received));
        self.length().saturating_sub(counted)
    }
}

impl RecentStandstills {
    /// Returns when the caller of a write that was read at `received` may give up, or fails if
    /// that may have happened by `now`.
    pub(crate) fn shorten(
        &self,
        received: Instant,
        deadline: Instant,
        now: Instant,
    ) -> Result<Instant, ProposeError> {
        if deadline <= now {
            return Err(ProposeError::DeadlineExceeded { sent: false });
        }
        let delays = self.0.iter().filter(|gap| received < gap.read_by());
        let long_ones = delays.clone().filter(|gap| gap.length() >= LONG_STANDSTILL);
        let sum: Duration = long_ones.map(|gap| gap.uncounted(received)).sum();
        let longest = delays.max_by_key(|gap| gap.uncounted(received));
        let Some(longest) = longest.filter(|_| !Fault::LateWrite.is_planted()) else {
            return Ok(deadline);
        };
        let retry_after = longest.read_by().saturating_duration_since(now);
        let shortened = deadline.checked_sub(longest.uncounted(received).max(sum));
        shortened.filter(|until| *until > now).ok_or(ProposeError::NotProposed { retry_after })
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
        asleep: Mutex<Duration>,
    }

    impl Clock for TestClock {
        fn wall(&self) -> UnixMs {
            UnixMs(0)
        }

        fn uptime(&self) -> Duration {
            self.began.elapsed() + *self.asleep.lock()
        }
    }

    fn start() -> (Arc<TestClock>, Standstills) {
        let clock = Arc::new(TestClock { began: Instant::now(), asleep: Mutex::default() });
        (Arc::clone(&clock), Standstills::new(clock))
    }

    async fn run_for(standstills: &Standstills, tenths: u32) {
        for _ in 0..tenths {
            standstills.look();
            advance(SECOND / 10).await;
        }
    }

    /// Returns the time left to propose a write, or `None` if the write is declined.
    fn left(standstills: &Standstills, received: Instant, timeout: Duration) -> Option<Duration> {
        let now = Instant::now();
        let until = standstills.since(received).shorten(received, received + timeout, now);
        until.ok().map(|until| until - now)
    }

    #[tokio::test(start_paused = true)]
    async fn a_standstill_counts_against_the_writes_that_are_read_after_it() {
        let (_, standstills) = start();
        advance(SECOND * 8).await;
        let woke = Instant::now();
        assert_eq!(left(&standstills, woke, SECOND * 5), None);
        assert_eq!(left(&standstills, woke, SECOND * 10), Some(SECOND * 2));
        run_for(&standstills, 20).await;
        assert_eq!(left(&standstills, woke, SECOND * 10), None, "it has waited for a leader, too");
        assert_eq!(left(&standstills, Instant::now(), SECOND), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_has_waited_through_several_standstills_is_charged_for_all() {
        for seconds in [&[6, 3][..], &[3, 3], &[2, 2, 2]] {
            let (_, standstills) = start();
            for length in seconds {
                advance(SECOND * *length).await;
                standstills.look();
            }
            assert_eq!(left(&standstills, Instant::now(), SECOND * 5), None, "{seconds:?}");
            run_for(&standstills, 20).await;
            assert_eq!(left(&standstills, Instant::now(), SECOND), Some(SECOND), "{seconds:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_queued_write_is_charged_once_for_a_pause_or_a_suspension() {
        let (clock, standstills) = start();
        let received = Instant::now();
        advance(SECOND * 3).await;
        assert_eq!(left(&standstills, received, SECOND * 5), Some(SECOND * 2));
        *clock.asleep.lock() = SECOND;
        assert_eq!(left(&standstills, received, SECOND * 5), Some(SECOND));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_machine_declines_no_write_that_outlasts_one_pause() {
        let (_, standstills) = start();
        for _ in 0..2 * REMEMBERED_MAX {
            advance(SECOND / 2).await;
            assert_eq!(left(&standstills, Instant::now(), SECOND), Some(SECOND / 2));
        }
        run_for(&standstills, 5).await;
        assert_eq!(left(&standstills, Instant::now(), SECOND / 10), Some(SECOND / 10));
    }
}
