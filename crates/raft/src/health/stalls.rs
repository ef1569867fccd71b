//! Measures whether the host lets this node run. A virtual machine that is paused again and again,
//! or a container that has used up its CPU quota, still leads, but slows the whole cluster down.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::HealthMonitor;
use crate::types::trouble::{Trouble, TroubleKind};

/// How often the node samples its scheduling delay.
const STALL_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Time constant of the moving average of stalled time.
const STALL_AVERAGING_WINDOW: Duration = Duration::from_secs(20);
/// Beyond this share of lost time, the host is reported as a problem.
const STALL_PERCENT_MAX: u32 = 40;

/// How much of the time the node did not run, in percent.
#[derive(Default)]
pub(crate) struct Stalls(AtomicU32);

impl Stalls {
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let percent = self.0.load(Ordering::Relaxed);
        (percent > STALL_PERCENT_MAX).then(|| {
            let message =
                format!("its host did not let it run for {percent} % of the last minutes");
            let advice = "check the load of that host; if this node leads, move leadership (jeton \
                          cluster transfer-leader)";
            Trouble::new(TroubleKind::HostStalls, message, advice)
        })
    }
}

/// Returns the moving average of stalled time after a sample that was `late` behind schedule.
fn update_average(share: f64, late: Duration) -> f64 {
    let elapsed = STALL_SAMPLE_INTERVAL + late;
    let weight = 1.0 - (-elapsed.as_secs_f64() / STALL_AVERAGING_WINDOW.as_secs_f64()).exp();
    share + weight * (late.as_secs_f64() / elapsed.as_secs_f64() - share)
}

impl HealthMonitor {
    /// Measures the share of stalled time as long as the node runs.
    pub(crate) async fn run_stalls(&self) {
        let mut share = 0.0;
        loop {
            let due = Instant::now() + STALL_SAMPLE_INTERVAL;
            sleep_until(due).await;
            self.replica.stalls().poll();
            share = update_average(share, due.elapsed());
            self.stalls.0.store((share * 100.0) as u32, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_stalls_are_detected_but_a_single_stall_is_not() {
        let late = |share, ms, times| {
            (0..times).fold(share, |share, _| update_average(share, Duration::from_millis(ms)))
        };
        assert!(late(0.0, 300, 60) > 0.5, "300 of 400 ms for 24 s");
        let pause = late(0.0, 3_000, 1);
        assert!(pause < 0.2, "an election's worth, once: {pause}");
        assert!(late(0.0, 10, 1_000) < 0.1, "a busy machine");
        assert!(late(0.75, 1, 600) < 0.1, "a minute later");
    }
}
