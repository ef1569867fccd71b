//! Measures how much of the time the host fails to schedule this node. A leader in a virtual
//! machine that is paused repeatedly, or in a CPU-throttled container, keeps its leadership but
//! slows down the whole cluster.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use jeton_core::health::ProblemKind;
use tokio::time::{Instant, sleep_until};

use super::HealthMonitor;
use crate::types::alarm::Alarm;

/// How often the node samples its scheduling delay.
const STALL_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Time constant of the moving average of stalled time.
const STALL_AVERAGING_WINDOW: Duration = Duration::from_secs(20);
/// A problem is reported when the node is stalled for more than this percentage of the time.
const STALL_PERCENT_MAX: u32 = 40;

/// The percentage of recent time in which the host didn't schedule this node, as a moving average.
#[derive(Default)]
pub(crate) struct StallPercentage(AtomicU32);

impl StallPercentage {
    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let percent = self.0.load(Ordering::Relaxed);
        if percent <= STALL_PERCENT_MAX {
            return None;
        }

        let window_s = STALL_AVERAGING_WINDOW.as_secs();
        let message =
            format!("its host did not let it run for {percent} % of the last {window_s} s");
        Some(Alarm::new(ProblemKind::HostStalls, message))
    }
}

/// Adds one sample to `share`, and returns the result. `share` is the moving average of the
/// fraction of time for which this node was stalled. `delay` is how late the sampling timer fired.
fn update_average(share: f64, delay: Duration) -> f64 {
    let elapsed = STALL_SAMPLE_INTERVAL + delay;
    // Exponential smoothing, in which a sample's weight grows with the time that it covers.
    let weight = 1.0 - (-elapsed.as_secs_f64() / STALL_AVERAGING_WINDOW.as_secs_f64()).exp();
    share + weight * (delay.as_secs_f64() / elapsed.as_secs_f64() - share)
}

impl HealthMonitor {
    /// Measures the share of stalled time as long as the node runs.
    pub(crate) async fn run_stalls(&self) {
        let mut stalled_fraction = 0.0;
        loop {
            let next_sample_at = Instant::now() + STALL_SAMPLE_INTERVAL;
            sleep_until(next_sample_at).await;
            self.replica.stall_detector().poll();
            stalled_fraction = update_average(stalled_fraction, next_sample_at.elapsed());
            self.stall_percentage.0.store((stalled_fraction * 100.0) as u32, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_stalls_are_detected_but_a_single_stall_is_not() {
        let average_after = |share, ms, samples| {
            (0..samples).fold(share, |share, _| update_average(share, Duration::from_millis(ms)))
        };

        assert!(
            average_after(0.0, 300, 60) > 0.5,
            "stalling 75 % of the time for 24 s must be detected"
        );
        let after_single_stall = average_after(0.0, 3_000, 1);
        assert!(
            after_single_stall < 0.2,
            "one stall of 3 s must be tolerated: {after_single_stall}"
        );
        assert!(average_after(0.0, 10, 1_000) < 0.1, "delays of 10 ms must be tolerated");
        assert!(average_after(0.75, 1, 600) < 0.1, "the average must recover within a minute");
    }
}
