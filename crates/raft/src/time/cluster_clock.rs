//! The cluster's clock, with which the leader stamps entries.
//!
//! It advances with a clock that can't be set, and that includes the time while a machine is
//! suspended ([`Clock::uptime`](crate::time::clock::Clock::uptime)). The voters' wall clocks only
//! correct it, by at most a hundredth of the time that passes. So a lifetime of three seconds lasts
//! three seconds, even if a time service or an operator sets the hosts' clocks.
//!
//! If no node of a cluster was running, no node knows for how long. Then the wall clocks are
//! accepted. This clock exists only in memory; [`crate::time::clock`] passes it between nodes.

use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs, millis};

/// Interval between corrections. If it were shorter, the 1 % slew would be lost in rounding.
const CHECK_EVERY: DurationMs = DurationMs::from_secs(1);
/// A correction slews the clock by at most the elapsed time divided by this number.
const APPROACH: u64 = 100;
/// If more time than this passed between two corrections, the node was suspended, or its clock
/// jumped. The time counts only as far as the wall clocks show it, too.
const UNSEEN_MAX: DurationMs = DurationMs::from_secs(60);
/// If the wall clocks are further behind an applied stamp than this, they are wrong and will be
/// corrected.
const BEHIND_MAX: DurationMs = DurationMs::from_secs(60);
/// For this long after startup, the clock may jump forward when lagging wall clocks are fixed.
const CORRECTED_WITHIN: Duration = Duration::from_secs(600);

/// The cluster's clock at the last correction, and the other clocks at that time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterClock {
    time: UnixMs,
    walls: UnixMs,
    uptime: Duration,
    /// Until this uptime, the clock jumps to the wall time as soon as the wall clocks stop lagging.
    uncorrected_until: Option<Duration>,
}

impl ClusterClock {
    /// Creates a clock from the time that another node has sent.
    pub(crate) fn received(time: UnixMs, walls: UnixMs, uptime: Duration) -> Self {
        Self { time, walls, uptime, uncorrected_until: None }
    }

    /// Creates a clock after the whole cluster was down. It starts at the wall time, or at the last
    /// applied stamp if that is later.
    pub(crate) fn believing(walls: UnixMs, seen: UnixMs, uptime: Duration) -> Self {
        let behind = walls.plus(BEHIND_MAX) < seen;
        let uncorrected_until = behind.then_some(uptime + CORRECTED_WITHIN);
        Self { time: walls.max(seen), walls, uptime, uncorrected_until }
    }

    /// The current time.
    pub(crate) fn now(&self, uptime: Duration) -> UnixMs {
        self.time.plus(self.passed(uptime).min(UNSEEN_MAX))
    }

    /// Whether the clock may be sent to other nodes. While it waits for a correction it is not
    /// sent, so that the next leader waits for the correction, too.
    pub(crate) fn is_certain(&self) -> bool {
        self.uncorrected_until.is_none()
    }

    /// Returns the clock, set forward to `last_stamp` if it is behind.
    pub(crate) fn reaching(self, seen: UnixMs, uptime: Duration) -> Self {
        let behind = seen.since(self.now(uptime));
        Self { time: self.time.plus(behind), ..self }
    }

    fn passed(&self, uptime: Duration) -> DurationMs {
        DurationMs(millis(uptime.saturating_sub(self.uptime)))
    }

    /// Returns the clock, corrected by the wall clocks if a correction is due.
    pub(crate) fn looking(mut self, walls: UnixMs, uptime: Duration) -> Self {
        let passed = self.passed(uptime);
        if passed < CHECK_EVERY {
            return self;
        }
        let passed_for_all =
            if passed > UNSEEN_MAX { passed.min(walls.since(self.walls)) } else { passed };
        // A remaining fraction of a millisecond counts for the next correction.
        self.uptime += Duration::from_millis(passed.0);
        self.time = self.time.plus(passed_for_all);
        self.walls = walls;
        if let Some(until) = self.uncorrected_until {
            if walls.plus(BEHIND_MAX) >= self.time {
                return Self::believing(walls, self.time, self.uptime);
            }
            if uptime >= until {
                self.uncorrected_until = None;
            }
        }
        let step = DurationMs(passed_for_all.0 / APPROACH);
        self.time = walls.clamp(self.time.minus(step), self.time.plus(step));
        self
    }
}

/// `a − b` in milliseconds.
pub(crate) fn signed_ms(a: UnixMs, b: UnixMs) -> i64 {
    i64::try_from(a.0).unwrap_or(i64::MAX) - i64::try_from(b.0).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: UnixMs = UnixMs(1_700_000_000_000);
    const DAYS_40: i64 = 40 * 86_400_000;

    /// A cluster's clock, and the hosts' clocks, which a test can set wrong.
    struct World {
        clock: ClusterClock,
        walls: UnixMs,
        uptime: Duration,
    }

    impl World {
        fn new() -> Self {
            let uptime = Duration::from_secs(5);
            Self { clock: ClusterClock::believing(START, UnixMs(0), uptime), walls: START, uptime }
        }

        fn set_walls(&mut self, by_ms: i64) {
            self.walls = UnixMs(self.walls.0.saturating_add_signed(by_ms));
        }

        /// Lets time pass with a correction every second. Returns how far the clock advanced.
        fn run(&mut self, seconds: u64) -> u64 {
            let before = self.clock.now(self.uptime);
            for _ in 0..seconds {
                self.pass(Duration::from_secs(1));
            }
            self.clock.now(self.uptime).since(before).0
        }

        fn ahead_ms(&self) -> i64 {
            signed_ms(self.clock.now(self.uptime), self.walls)
        }

        fn pass(&mut self, time: Duration) {
            self.uptime += time;
            self.walls = self.walls.plus(DurationMs(millis(time)));
            self.clock = self.clock.looking(self.walls, self.uptime);
        }
    }

    fn about(seconds: u64) -> std::ops::RangeInclusive<u64> {
        seconds * 990..=seconds * 1_010
    }

    #[test]
    fn it_goes_as_fast_as_time_before_during_and_after_a_jump() {
        for jump in [DAYS_40, -DAYS_40, 3_600_000, -3_600_000] {
            let mut world = World::new();
            assert_eq!(world.run(10), 10_000);
            world.set_walls(jump);
            assert!(about(10).contains(&world.run(10)), "while the hosts are {jump} ms off");
            world.set_walls(-jump);
            assert!(about(10).contains(&world.run(10)), "after they were {jump} ms off");
        }
    }

    #[test]
    fn it_comes_back_to_the_hosts_clocks_by_and_by() {
        for jump in [5_000, -5_000] {
            let mut world = World::new();
            world.set_walls(jump);
            world.run(100);
            assert_ne!(world.ahead_ms(), 0);
            world.run(500);
            assert_eq!(world.ahead_ms(), 0, "after a correction by {jump} ms");
        }
    }

    #[test]
    fn time_asleep_counts_and_a_clock_that_leaps_alone_does_not() {
        let mut world = World::new();
        world.pass(Duration::from_secs(8 * 3_600));
        assert_eq!(world.ahead_ms(), 0, "a night that all have slept through");
        // After that, the hosts' clocks are forty days ahead.
        world.set_walls(DAYS_40);
        let before = world.clock.now(world.uptime);
        world.pass(Duration::from_secs(3_600));
        assert!(about(3_600).contains(&world.clock.now(world.uptime).since(before).0));
        // This node's clock jumps by a year, and no other one does.
        let before = world.clock.now(world.uptime);
        world.uptime += Duration::from_secs(365 * 86_400);
        world.clock = world.clock.looking(world.walls, world.uptime);
        assert_eq!(world.clock.now(world.uptime), before);
    }

    #[test]
    fn clocks_that_start_behind_are_believed_once_they_are_corrected() {
        let uptime = Duration::from_secs(5);
        let seen = START;
        // No battery: the wall clocks show 1970. Two days have passed.
        let clock = ClusterClock::believing(UnixMs(7_000), seen, uptime);
        let mut world = World { clock, walls: UnixMs(7_000), uptime };
        assert!(!world.clock.is_certain());
        assert!(about(30).contains(&world.run(30)), "it goes on from where it was");
        let right = START.plus(DurationMs::from_secs(2 * 86_400));
        world.walls = right;
        world.run(1);
        assert_eq!(world.clock.now(world.uptime), right.plus(DurationMs::from_secs(1)));
        assert!(world.clock.is_certain());
        // The clock accepts only one such jump.
        world.set_walls(DAYS_40);
        assert!(about(10).contains(&world.run(10)));
    }

    #[test]
    fn no_correction_is_waited_for_for_ever() {
        let uptime = Duration::from_secs(5);
        let clock = ClusterClock::believing(UnixMs(7_000), START, uptime);
        let mut world = World { clock, walls: UnixMs(7_000), uptime };
        world.run(601);
        assert!(world.clock.is_certain());
        world.walls = START.plus(DurationMs::from_secs(40 * 86_400));
        assert!(about(10).contains(&world.run(10)));
    }
}
