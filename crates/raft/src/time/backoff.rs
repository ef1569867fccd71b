//! An exponential backoff for actions that must not be repeated in quick succession.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A pause whose length doubles with each `start`, up to `duration_max`. The length resets to
/// `duration_min` if the previous pause ended at least `duration_max` ago.
pub(crate) struct Backoff {
    duration_min: Duration,
    duration_max: Duration,
    last_pause: Mutex<Option<Pause>>,
}

#[derive(Clone, Copy)]
struct Pause {
    duration: Duration,
    ends_at: Instant,
}

impl Backoff {
    pub(crate) fn new(duration_min: Duration, duration_max: Duration) -> Self {
        Self { duration_min, duration_max, last_pause: Mutex::new(None) }
    }

    /// Starts the next pause.
    pub(crate) fn start(&self) {
        let now = Instant::now();
        let mut last_pause = self.last_pause.lock();
        let duration = match *last_pause {
            Some(pause) if now < pause.ends_at + self.duration_max => {
                self.duration_max.min(pause.duration * 2)
            }
            _ => self.duration_min,
        };
        *last_pause = Some(Pause { duration, ends_at: now + duration });
    }

    /// Whether a pause is in progress.
    pub(crate) fn is_active(&self) -> bool {
        self.last_pause.lock().is_some_and(|pause| Instant::now() < pause.ends_at)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_doubles_up_to_its_maximum_and_is_reset_after_a_quiet_period() {
        let second = Duration::from_secs(1);
        let backoff = Backoff::new(second, second * 4);
        for (quiet_seconds, pause_seconds) in [(0, 1), (0, 2), (3, 4), (0, 4), (4, 1)] {
            sleep(second * quiet_seconds).await;
            let started_at = Instant::now();
            backoff.start();
            while backoff.is_active() {
                sleep(second).await;
            }
            assert_eq!(started_at.elapsed().as_secs(), pause_seconds);
        }
    }
}
