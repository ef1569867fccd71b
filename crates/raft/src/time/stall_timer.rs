//! Measures for how long something has made no progress.

use std::time::Duration;

use tokio::time::Instant;

/// The most time that one sample adds to a stall. So a pause of the whole process is no stall.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(500);

/// Measures how long a counter has stood still while work was waiting.
#[derive(Default, Clone, Copy)]
pub(crate) struct StallTimer {
    progress: u64,
    pub(crate) stalled_for: Duration,
}

impl StallTimer {
    /// Records the counter `progress`, at the time `elapsed` after the previous sample.
    pub(crate) fn sample(&mut self, has_waiting_work: bool, progress: u64, elapsed: Duration) {
        if has_waiting_work && progress == self.progress {
            self.stalled_for += elapsed.min(SAMPLE_GAP_MAX);
        } else {
            *self = Self { progress, stalled_for: Duration::ZERO };
        }
    }

    /// Records the time of the last message. Each new message counts as progress.
    pub(crate) fn sample_silence(&mut self, last_message_at: Option<Instant>, elapsed: Duration) {
        let silence = last_message_at.map_or(Duration::MAX, |at| at.elapsed());
        self.stalled_for = silence.min(self.stalled_for + elapsed.min(SAMPLE_GAP_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

    #[test]
    fn stall_timer_runs_only_while_work_is_pending_and_makes_no_progress() {
        let mut timer = StallTimer::default();
        for (started, finished, stalled_samples) in [
            (5, 5, 0),
            (5, 5, 0),
            (900, 6, 0),
            (1_800, 7, 0),
            (1_800, 7, 1),
            (1_900, 7, 2),
            (1_900, 8, 0),
        ] {
            timer.sample(finished < started, finished, SAMPLE_INTERVAL);
            assert_eq!(timer.stalled_for, SAMPLE_INTERVAL * stalled_samples);
        }

        timer.sample(true, 8, Duration::from_secs(60));
        assert_eq!(timer.stalled_for, SAMPLE_GAP_MAX, "the process was paused");
    }
}
