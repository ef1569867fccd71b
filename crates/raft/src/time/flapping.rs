//! Detects a fault that comes and goes.
//!
//! Most health checks wait until a symptom has lasted for some time, and start over at each good
//! sample. They miss a disk or a link that fails half of the time. A single outage is no flapping,
//! however long it is, so a member that returns is healthy at once.

use std::time::Duration;

/// A fault flaps once it has ended this often, and has lasted [`FAULT_TIME_MIN`] in all.
const EPISODES_MIN: u32 = 2;
const FAULT_TIME_MIN: Duration = Duration::from_secs(8);
/// After this time without the fault, its episodes are forgotten.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// An episode of this length is an outage, which the other health checks report.
const OUTAGE_TIME: Duration = Duration::from_secs(25);

/// Follows the episodes of one fault.
#[derive(Default)]
pub(crate) struct FlapDetector {
    past_episodes: u32,
    past_fault_time: Duration,
    current_fault_time: Duration,
    current_healthy_time: Duration,
}

impl FlapDetector {
    /// Records whether the fault was present during the latest `period`.
    pub(crate) fn record(&mut self, is_faulty: bool, period: Duration) {
        if is_faulty {
            self.current_fault_time += period;
            self.current_healthy_time = Duration::ZERO;
            return;
        }

        if self.is_in_episode() {
            self.past_episodes += 1;
            self.past_fault_time += std::mem::take(&mut self.current_fault_time);
        }
        self.current_healthy_time += period;
        if self.current_healthy_time >= RECOVERY_TIME {
            *self = Self::default();
        }
    }

    /// Returns whether the fault was present during the latest period.
    pub(crate) fn is_in_episode(&self) -> bool {
        !self.current_fault_time.is_zero()
    }

    pub(crate) fn is_flapping(&self) -> bool {
        self.past_episodes >= EPISODES_MIN
            && self.past_fault_time >= FAULT_TIME_MIN
            && self.current_fault_time < OUTAGE_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a second, and `x` is one with the fault.
    fn flaps_after(seconds: &str) -> bool {
        let mut detector = FlapDetector::default();
        seconds.chars().for_each(|second| detector.record(second == 'x', Duration::from_secs(1)));
        detector.is_flapping()
    }

    #[test]
    fn recurring_fault_is_reported_until_it_has_stayed_away() {
        assert!(flaps_after("x.xx..x.xxx.x."));
        assert!(flaps_after("xxxx.xxxx........."));
        assert!(!flaps_after("xxxx.xxxx.........."));
    }

    #[test]
    fn outages_and_rare_faults_are_no_flapping() {
        assert!(!flaps_after("xxxxxxxxxxxxxxx."));
        assert!(!flaps_after("x.x.xxxxxxxxxxxxxxx"));
        assert!(!flaps_after(&"x..........".repeat(20)));
        assert!(!flaps_after(&format!("xxxx.xxxx.{}", "x".repeat(25))));
    }
}
