//! Prints the progress of long work to standard error, with an estimate of the remaining time.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use crate::output::numbers::format_number;
use crate::output::print_stderr;
use crate::output::terminal::{TerminalCapabilities, show_progress};

/// Interval between progress messages. Work that finishes sooner prints none.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The number of characters between the brackets of a progress bar.
const BAR_WIDTH: usize = 20;

/// Interval between redraws of a progress bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// The number of parts to pass to [`Progress::new`] for work that has no fixed size, and runs until
/// a deadline.
pub const UNLIMITED_PARTS: u32 = u32::MAX;

/// Hands out equal-sized parts of a job to several tasks, and counts the completed parts.
#[derive(Debug)]
pub struct Progress {
    part_count: u32,
    claimed_count: AtomicU32,
    completed_count: AtomicU32,
    /// The time after which [`Self::claim_next`] hands out no more work.
    deadline: Option<Instant>,
}

impl Progress {
    /// Creates a progress tracker for a job with this number of parts, none of them completed.
    pub fn new(part_count: u32, deadline: Option<Instant>) -> Self {
        Self {
            part_count,
            claimed_count: AtomicU32::new(0),
            completed_count: AtomicU32::new(0),
            deadline,
        }
    }

    /// Claims the next part of the job, and returns its index. Returns `None` if all parts are
    /// claimed, or the deadline has passed.
    pub fn claim_next(&self) -> Option<u32> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return None;
        }
        let increment = |claimed| (claimed < self.part_count).then_some(claimed + 1);
        self.claimed_count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).ok()
    }

    /// Records that one part of the job has been completed.
    pub fn complete_part(&self) {
        self.completed_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Reports progress until the future is dropped: as a bar at a terminal, otherwise as a line
    /// every few seconds.
    pub async fn print(&self, label: &str) -> Infallible {
        if self.part_count != UNLIMITED_PARTS
            && TerminalCapabilities::detect(std::io::stderr()).can_redraw()
        {
            return self.draw_bar(label).await;
        }

        let mut ticks = interval_at(Instant::now() + REPORT_INTERVAL, REPORT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_completed_count = 0;
        let mut last_report_at = Instant::now();

        loop {
            ticks.tick().await;
            let completed_count = self.completed_count.load(Ordering::Relaxed);
            let now = Instant::now();
            let time_left = self.deadline.map(|deadline| deadline.saturating_duration_since(now));
            print_stderr(&format_line(
                label,
                completed_count,
                self.part_count,
                completed_count - last_completed_count,
                now - last_report_at,
                time_left,
            ));
            last_completed_count = completed_count;
            last_report_at = now;
        }
    }

    async fn draw_bar(&self, label: &str) -> Infallible {
        let bar = ProgressBar::new(label);
        loop {
            sleep(REDRAW_INTERVAL).await;
            bar.show(self.completed_count.load(Ordering::Relaxed).into(), self.part_count.into());
        }
    }
}

/// The number of active progress bars. The spinner is hidden while there are any.
static ACTIVE_BARS: AtomicU32 = AtomicU32::new(0);

/// A progress bar on the terminal's last line. Clears the line on drop.
pub struct ProgressBar<'a> {
    label: &'a str,
    started_at: Instant,
}

impl<'a> ProgressBar<'a> {
    pub fn new(label: &'a str) -> Self {
        ACTIVE_BARS.fetch_add(1, Ordering::Relaxed);
        Self { label, started_at: Instant::now() }
    }

    pub fn show(&self, done: u64, total: u64) {
        show_progress(&format_bar(self.label, done, total, self.started_at.elapsed()));
    }
}

impl Drop for ProgressBar<'_> {
    fn drop(&mut self) {
        ACTIVE_BARS.fetch_sub(1, Ordering::Relaxed);
        show_progress("");
    }
}

/// Runs `work` with a progress bar that fills over `duration`.
pub async fn with_timer_bar<T>(
    label: &str,
    duration: Duration,
    work: impl Future<Output = T>,
) -> T {
    let draw = async {
        let bar = ProgressBar::new(label);
        while TerminalCapabilities::detect(std::io::stderr()).can_redraw()
            && bar.started_at.elapsed() < duration
        {
            bar.show(bar.started_at.elapsed().as_millis() as u64, duration.as_millis() as u64);
            sleep(REDRAW_INTERVAL).await;
        }

        drop(bar);
        // Never finish, so that only `work` ends the `select!`.
        std::future::pending().await
    };

    tokio::select! { output = work => output, never = draw => never }
}

/// Runs `work`, and shows a spinner if it takes more than a second. The spinner is a separate task,
/// so it keeps turning even if `work` blocks its thread.
pub async fn with_spinner<T>(label: &'static str, work: impl Future<Output = T>) -> T {
    let spinner = tokio::spawn(async move {
        let started_at = Instant::now();
        sleep(Duration::from_secs(1)).await;
        for frame in "|/-\\".chars().cycle() {
            if ACTIVE_BARS.load(Ordering::Relaxed) == 0 {
                show_progress(&format!("{frame} {label}, {} s", started_at.elapsed().as_secs()));
            }
            sleep(REDRAW_INTERVAL).await;
        }
    });

    let output = work.await;

    spinner.abort();
    // Wait for the spinner, so that it can't draw after the line is cleared.
    let _ = spinner.await;
    show_progress("");
    output
}

/// Formats a progress bar for an 80-column line.
fn format_bar(label: &str, done: u64, total: u64, elapsed: Duration) -> String {
    let fraction = done as f64 / total.max(done).max(1) as f64;
    let filled_bar = "=".repeat((fraction * BAR_WIDTH as f64) as usize);
    let mut text = format!("{label} [{filled_bar:<BAR_WIDTH$}] {:.0}%", fraction * 100.0);
    if done > 0 {
        text += &format!(", {:.0} s to go", elapsed.as_secs_f64() * (1.0 - fraction) / fraction);
    }
    text
}

/// Formats a progress message. Estimates the remaining time from the recent rate, capped at
/// `time_left`.
fn format_line(
    label: &str,
    completed_count: u32,
    part_count: u32,
    completed_in_interval: u32,
    interval: Duration,
    time_left: Option<Duration>,
) -> String {
    let mut text = format!("{label}: {}", format_number(completed_count.into()));
    if part_count != UNLIMITED_PARTS {
        text += &format!(" of {}", format_number(part_count.into()));
    }

    if completed_in_interval == 0 {
        return format!("{text}, none recently");
    }

    let parts_per_second = f64::from(completed_in_interval) / interval.as_secs_f64();
    let seconds_left = f64::from(part_count.saturating_sub(completed_count)) / parts_per_second;
    let seconds_left =
        time_left.map_or(seconds_left, |time_left| seconds_left.min(time_left.as_secs_f64()));
    format!("{text}, {parts_per_second:.0} a second, {seconds_left:.0} s to go")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_estimated_from_recent_rate() {
        let progress_line_for = |done, total, completed_in_interval, time_left: Option<u64>| {
            let interval = Duration::from_secs(3);
            let time_left = time_left.map(Duration::from_secs);
            super::format_line("families", done, total, completed_in_interval, interval, time_left)
        };

        let progress_text = progress_line_for(250_000, 1_000_000, 30_000, None);
        assert_eq!(progress_text, "families: 250,000 of 1,000,000, 10000 a second, 75 s to go");
        assert_eq!(progress_line_for(999, 1_000, 0, None), "families: 999 of 1,000, none recently");
        let progress_text = progress_line_for(250_000, UNLIMITED_PARTS, 30_000, Some(7));
        assert_eq!(progress_text, "families: 250,000, 10000 a second, 7 s to go");
    }

    #[test]
    fn progress_bar_shows_the_completed_fraction() {
        let bar_text = format_bar("tokens", 250_000, 1_000_000, Duration::from_secs(10));
        assert_eq!(bar_text, "tokens [=====               ] 25%, 30 s to go");
    }

    #[tokio::test(start_paused = true)]
    async fn work_items_are_handed_out_once_until_the_deadline() {
        let progress = Progress::new(3, None);
        let claimed_items: Vec<u32> = std::iter::from_fn(|| progress.claim_next()).collect();
        assert_eq!(claimed_items, [0, 1, 2]);

        let progress_with_deadline =
            Progress::new(3, Some(Instant::now() + Duration::from_secs(1)));
        assert_eq!(progress_with_deadline.claim_next(), Some(0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(progress_with_deadline.claim_next(), None);
    }
}
