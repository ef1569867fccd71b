//! The cluster's clock, from which the leader takes the timestamp of each log entry.
//!
//! It advances with a clock that can't be set, and that includes the time while a machine is
//! suspended ([`Clock::uptime`](crate::time::clock::Clock::uptime)). The voters' wall clocks only
//! correct it, by at most a hundredth of the time that passes. So a lifetime of three seconds lasts
//! three seconds, even if a time service or an operator sets the hosts' clocks.
//!
//! After all nodes of a cluster were down, no node knows how long the outage lasted, so the clock
//! restarts from the wall clocks. This clock exists only in memory; [`crate::time::clock`] passes
//! it between nodes.

use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs, millis};

/// Interval at which the cluster's clock is adjusted towards the voters' wall clocks. Each
/// adjustment is at most 1 % of the interval, and would be lost in rounding if the interval were
/// much shorter.
const CORRECTION_INTERVAL: DurationMs = DurationMs::from_secs(1);
/// Limits how fast the cluster's clock is adjusted towards the wall clocks: by at most 1 ms for
/// every `SLEW_DIVISOR` ms that pass.
const SLEW_DIVISOR: u64 = 100;
/// If more uptime than this passes between two adjustments of the cluster's clock, the host was
/// suspended or its uptime has jumped. The uptime is then not trusted, and the cluster's clock
/// advances no further than the wall clocks did.
const CORRECTION_GAP_MAX: DurationMs = DurationMs::from_secs(60);
/// A clock that has had no adjustment for this long records the elapsed time without one.
const FREE_RUNNING_INTERVAL: DurationMs = DurationMs::from_secs(5);
/// Maximum lag of the wall clocks behind the timestamp of the last applied entry. Wall clocks that
/// lag more are assumed to be set incorrectly, and are expected to be fixed soon.
const WALL_CLOCK_LAG_MAX: DurationMs = DurationMs::from_secs(60);
/// If the hosts' wall clocks are far behind at startup and are fixed within this time, the
/// cluster's clock jumps forward to match them.
const STARTUP_CORRECTION_WINDOW: Duration = Duration::from_secs(600);

/// The cluster's clock. Stores the cluster time, wall time and uptime of its last correction, and
/// derives the current time from the uptime that has elapsed since.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterClock {
    time: UnixMs,
    wall_time: UnixMs,
    uptime: Duration,
    /// Set if the wall clocks were far behind at startup. If they are fixed before the host's
    /// uptime reaches this value, the cluster's clock jumps to their time.
    correction_deadline: Option<Duration>,
}

impl ClusterClock {
    /// Creates a clock from the time that another node has sent.
    pub(crate) fn from_peer(time: UnixMs, wall_time: UnixMs, uptime: Duration) -> Self {
        Self { time, wall_time, uptime, correction_deadline: None }
    }

    /// Creates a clock after the whole cluster was down. It starts at the wall time, or at the
    /// timestamp of the last applied entry if that is later.
    pub(crate) fn from_wall_time(
        wall_time: UnixMs,
        last_timestamp: UnixMs,
        uptime: Duration,
    ) -> Self {
        let is_wall_time_lagging = wall_time.plus(WALL_CLOCK_LAG_MAX) < last_timestamp;
        let correction_deadline =
            is_wall_time_lagging.then_some(uptime + STARTUP_CORRECTION_WINDOW);
        Self { time: wall_time.max(last_timestamp), wall_time, uptime, correction_deadline }
    }

    /// Returns the cluster time at the given uptime of this node. The time is too early if the
    /// clock [has stopped](Self::has_stopped).
    pub(crate) fn now(&self, uptime: Duration) -> UnixMs {
        self.time.plus(self.elapsed(uptime).min(CORRECTION_GAP_MAX))
    }

    /// Returns whether the uptime has jumped by more than [`CORRECTION_GAP_MAX`]. The clock then
    /// stands still until the voters' wall clocks confirm how much time has passed.
    pub(crate) fn has_stopped(&self, uptime: Duration) -> bool {
        self.elapsed(uptime) > CORRECTION_GAP_MAX
    }

    /// Returns this clock with the elapsed time recorded, so that a long time without corrections
    /// isn't mistaken for a jump of the uptime.
    pub(crate) fn kept_running(self, uptime: Duration) -> Self {
        let elapsed = self.elapsed(uptime);
        if elapsed < FREE_RUNNING_INTERVAL || self.has_stopped(uptime) {
            return self;
        }
        Self {
            time: self.time.plus(elapsed),
            wall_time: self.wall_time.plus(elapsed),
            uptime: self.uptime + Duration::from_millis(elapsed.0),
            ..self
        }
    }

    /// Returns whether this clock is reliable enough to be sent to other nodes. It is unreliable
    /// while it waits for wall clocks that were far behind at startup to be fixed. A new leader
    /// then doesn't inherit this clock, but starts from the wall clocks and waits for the same fix.
    pub(crate) fn is_certain(&self) -> bool {
        self.correction_deadline.is_none()
    }

    /// Returns the clock, set forward to `last_timestamp` if it shows an earlier time.
    pub(crate) fn advanced_to(self, last_timestamp: UnixMs, uptime: Duration) -> Self {
        let lag = last_timestamp.since(self.now(uptime));
        Self { time: self.time.plus(lag), ..self }
    }

    fn elapsed(&self, uptime: Duration) -> DurationMs {
        DurationMs(millis(uptime.saturating_sub(self.uptime)))
    }

    /// Returns this clock, adjusted towards `wall_time`. Returns it unchanged if the last
    /// adjustment was less than [`CORRECTION_INTERVAL`] ago.
    pub(crate) fn corrected(mut self, wall_time: UnixMs, uptime: Duration) -> Self {
        let elapsed = self.elapsed(uptime);
        if elapsed < CORRECTION_INTERVAL {
            return self;
        }

        // If the last adjustment was long ago, the uptime may have jumped. In that case, advance by
        // no more than the wall clocks have advanced.
        let confirmed_elapsed = if self.has_stopped(uptime) {
            elapsed.min(wall_time.since(self.wall_time))
        } else {
            elapsed
        };

        // Advance by whole milliseconds. The remaining fraction is left for the next correction.
        self.uptime += Duration::from_millis(elapsed.0);
        self.time = self.time.plus(confirmed_elapsed);
        self.wall_time = wall_time;

        // A deadline is set if the wall clocks were far behind at startup. If they have been fixed
        // since, set the cluster's clock to their time in one step.
        if let Some(deadline) = self.correction_deadline {
            if wall_time.plus(WALL_CLOCK_LAG_MAX) >= self.time {
                return Self::from_wall_time(wall_time, self.time, self.uptime);
            }
            if uptime >= deadline {
                self.correction_deadline = None;
            }
        }

        // Move the cluster's clock towards the wall time, by at most 1 % of the elapsed time.
        let slew_max = DurationMs(confirmed_elapsed.0 / SLEW_DIVISOR);
        self.time = wall_time.clamp(self.time.minus(slew_max), self.time.plus(slew_max));
        self
    }
}

/// Returns `a − b` in milliseconds, which is negative if `a` is earlier.
pub(crate) fn signed_difference_ms(a: UnixMs, b: UnixMs) -> i64 {
    i64::try_from(a.0).unwrap_or(i64::MAX) - i64::try_from(b.0).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: UnixMs = UnixMs(1_700_000_000_000);
    const FORTY_DAYS_MS: i64 = 40 * 86_400_000;

    /// A cluster's clock, together with a simulated wall time and uptime that tests can change.
    struct TestClocks {
        clock: ClusterClock,
        wall_time: UnixMs,
        uptime: Duration,
    }

    impl TestClocks {
        fn new() -> Self {
            let uptime = Duration::from_secs(5);
            Self {
                clock: ClusterClock::from_wall_time(START, UnixMs(0), uptime),
                wall_time: START,
                uptime,
            }
        }

        fn shift_wall_clocks(&mut self, by_ms: i64) {
            self.wall_time = UnixMs(self.wall_time.0.saturating_add_signed(by_ms));
        }

        /// Lets time pass with a correction every second. Returns the milliseconds by which the
        /// cluster's clock advanced.
        fn run(&mut self, seconds: u64) -> u64 {
            let before = self.clock.now(self.uptime);
            for _ in 0..seconds {
                self.advance(Duration::from_secs(1));
            }
            self.clock.now(self.uptime).since(before).0
        }

        fn ahead_ms(&self) -> i64 {
            signed_difference_ms(self.clock.now(self.uptime), self.wall_time)
        }

        fn advance(&mut self, time: Duration) {
            self.uptime += time;
            self.wall_time = self.wall_time.plus(DurationMs(millis(time)));
            self.clock = self.clock.corrected(self.wall_time, self.uptime);
        }
    }

    /// Returns the range of milliseconds that lies within 1 % of `seconds`.
    fn within_one_percent(seconds: u64) -> std::ops::RangeInclusive<u64> {
        seconds * 990..=seconds * 1_010
    }

    #[test]
    fn clock_keeps_its_rate_when_wall_clocks_jump() {
        for jump in [FORTY_DAYS_MS, -FORTY_DAYS_MS, 3_600_000, -3_600_000] {
            let mut clocks = TestClocks::new();
            assert_eq!(clocks.run(10), 10_000);
            clocks.shift_wall_clocks(jump);
            assert!(
                within_one_percent(10).contains(&clocks.run(10)),
                "while the hosts are {jump} ms off"
            );
            clocks.shift_wall_clocks(-jump);
            assert!(
                within_one_percent(10).contains(&clocks.run(10)),
                "after they were {jump} ms off"
            );
        }
    }

    #[test]
    fn cluster_clock_converges_gradually_after_the_wall_clocks_are_shifted() {
        for jump in [5_000, -5_000] {
            let mut clocks = TestClocks::new();
            clocks.shift_wall_clocks(jump);
            clocks.run(100);
            assert_ne!(clocks.ahead_ms(), 0);
            clocks.run(500);
            assert_eq!(clocks.ahead_ms(), 0, "after a correction by {jump} ms");
        }
    }

    #[test]
    fn cluster_clock_counts_host_sleep_only_if_wall_clocks_confirm_it() {
        let mut clocks = TestClocks::new();
        clocks.advance(Duration::from_secs(8 * 3_600));
        assert_eq!(clocks.ahead_ms(), 0, "a suspension of eight hours must be counted");

        // The host sleeps for an hour while the wall clocks jump forty days ahead. The cluster's
        // clock must advance only by that hour.
        clocks.shift_wall_clocks(FORTY_DAYS_MS);
        let before = clocks.clock.now(clocks.uptime);
        clocks.advance(Duration::from_secs(3_600));
        assert!(
            within_one_percent(3_600).contains(&clocks.clock.now(clocks.uptime).since(before).0)
        );

        // This node's uptime jumps by a year. The wall clocks don't confirm the jump, so it is
        // ignored.
        let before = clocks.clock.now(clocks.uptime);
        clocks.uptime += Duration::from_secs(365 * 86_400);
        clocks.clock = clocks.clock.corrected(clocks.wall_time, clocks.uptime);
        assert_eq!(clocks.clock.now(clocks.uptime), before);
    }

    #[test]
    fn cluster_clock_follows_a_wall_clock_correction_soon_after_startup() {
        let uptime = Duration::from_secs(5);
        let last_timestamp = START;
        // Hosts without a clock battery restart after two days, and their wall clocks show 1970.
        let clock = ClusterClock::from_wall_time(UnixMs(7_000), last_timestamp, uptime);
        let mut clocks = TestClocks { clock, wall_time: UnixMs(7_000), uptime };
        assert!(!clocks.clock.is_certain());
        assert!(within_one_percent(30).contains(&clocks.run(30)), "the clock must keep its rate");

        // Once the wall clocks are fixed, the cluster's clock jumps to their time.
        let correct_time = START.plus(DurationMs::from_secs(2 * 86_400));
        clocks.wall_time = correct_time;
        clocks.run(1);
        assert_eq!(clocks.clock.now(clocks.uptime), correct_time.plus(DurationMs::from_secs(1)));
        assert!(clocks.clock.is_certain());

        // When the wall clocks jump a second time, the cluster's clock doesn't jump with them.
        clocks.shift_wall_clocks(FORTY_DAYS_MS);
        assert!(within_one_percent(10).contains(&clocks.run(10)));
    }

    #[test]
    fn cluster_clock_does_not_jump_if_wall_clocks_are_fixed_long_after_startup() {
        let uptime = Duration::from_secs(5);
        let clock = ClusterClock::from_wall_time(UnixMs(7_000), START, uptime);
        let mut clocks = TestClocks { clock, wall_time: UnixMs(7_000), uptime };
        clocks.run(601);
        assert!(clocks.clock.is_certain());

        // The wall clocks are fixed more than ten minutes after startup, so the cluster's clock no
        // longer jumps to their time.
        clocks.wall_time = START.plus(DurationMs::from_secs(40 * 86_400));
        assert!(within_one_percent(10).contains(&clocks.run(10)));
    }
}
