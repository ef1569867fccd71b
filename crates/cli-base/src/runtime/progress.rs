//! Prints the progress of long work to standard error, with an estimate of the remaining time.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use crate::output::numbers::grouped;
use crate::output::say;
use crate::output::terminal::{Screen, show_progress};

/// Interval between progress messages. Work that finishes sooner prints none.
const EVERY: Duration = Duration::from_secs(3);

/// Interval between redraws of a progress bar.
const REDRAW_EVERY: Duration = Duration::from_millis(200);

/// The part count for work that runs until its deadline.
pub const ENDLESS: u32 = u32::MAX;

/// Tracks the progress of equal-sized parts of work, shared by several tasks.
#[derive(Debug)]
pub struct Progress {
    parts: u32,
    taken: AtomicU32,
    done: AtomicU32,
    /// No part begins after this time.
    until: Option<Instant>,
}

impl Progress {
    /// Creates a tracker with no completed parts.
    pub fn new(parts: u32, until: Option<Instant>) -> Self {
        Self { parts, taken: AtomicU32::new(0), done: AtomicU32::new(0), until }
    }

    /// Claims the next part. Returns `None` if all parts are claimed or the deadline has passed.
    pub fn take(&self) -> Option<u32> {
        if self.until.is_some_and(|until| Instant::now() >= until) {
            return None;
        }
        let below = |taken| (taken < self.parts).then_some(taken + 1);
        self.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, below).ok()
    }

    /// Records that a part is done.
    pub fn done(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Reports progress until the future is dropped: as a bar at a terminal, otherwise as a line
    /// every few seconds.
    pub async fn print(&self, doing: &str) -> Infallible {
        if self.parts != ENDLESS && Screen::of(std::io::stderr()).can_redraw() {
            return self.draw(doing).await;
        }
        let mut ticks = interval_at(Instant::now() + EVERY, EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut before = 0;
        let mut at = Instant::now();
        loop {
            ticks.tick().await;
            let done = self.done.load(Ordering::Relaxed);
            let now = Instant::now();
            let until = self.until.map(|until| until.saturating_duration_since(now));
            say(&line(doing, done, self.parts, done - before, now - at, until));
            (before, at) = (done, now);
        }
    }

    async fn draw(&self, doing: &str) -> Infallible {
        let bar = Bar::new(doing);
        loop {
            sleep(REDRAW_EVERY).await;
            bar.show(self.done.load(Ordering::Relaxed).into(), self.parts.into());
        }
    }
}

/// The number of active progress bars. The spinner is hidden while there are any.
static BARS: AtomicU32 = AtomicU32::new(0);

/// A progress bar on the terminal's last line. Clears the line on drop.
pub struct Bar<'a> {
    doing: &'a str,
    began: Instant,
}

impl<'a> Bar<'a> {
    pub fn new(doing: &'a str) -> Self {
        BARS.fetch_add(1, Ordering::Relaxed);
        Self { doing, began: Instant::now() }
    }

    pub fn show(&self, done: u64, parts: u64) {
        show_progress(&bar(self.doing, done, parts, self.began.elapsed()));
    }
}

impl Drop for Bar<'_> {
    fn drop(&mut self) {
        BARS.fetch_sub(1, Ordering::Relaxed);
        show_progress("");
    }
}

/// Runs `work` with a progress bar that fills over `duration`.
pub async fn timed<T>(doing: &str, time: Duration, work: impl Future<Output = T>) -> T {
    let draw = async {
        let bar = Bar::new(doing);
        while Screen::of(std::io::stderr()).can_redraw() && bar.began.elapsed() < time {
            bar.show(bar.began.elapsed().as_millis() as u64, time.as_millis() as u64);
            sleep(REDRAW_EVERY).await;
        }
        drop(bar);
        std::future::pending().await
    };
    tokio::select! { done = work => done, never = draw => never }
}

/// Runs `work`, and shows a spinner after one second. The work may block its thread.
pub async fn spinning<T>(doing: &'static str, work: impl Future<Output = T>) -> T {
    let spinner = tokio::spawn(async move {
        let began = Instant::now();
        sleep(Duration::from_secs(1)).await;
        for picture in "|/-\\".chars().cycle() {
            if BARS.load(Ordering::Relaxed) == 0 {
                show_progress(&format!("{picture} {doing}, {} s", began.elapsed().as_secs()));
            }
            sleep(REDRAW_EVERY).await;
        }
    });
    let done = work.await;
    spinner.abort();
    // Wait for the spinner, so that it can't draw after the line is cleared.
    let _ = spinner.await;
    show_progress("");
    done
}

/// Formats a progress bar for an 80-column line.
fn bar(doing: &str, done: u64, parts: u64, took: Duration) -> String {
    let share = done as f64 / parts.max(done).max(1) as f64;
    let filled = "=".repeat((share * 20.0) as usize);
    let mut text = format!("{doing} [{filled:<20}] {:.0}%", share * 100.0);
    if done > 0 {
        text += &format!(", {:.0} s to go", took.as_secs_f64() * (1.0 - share) / share);
    }
    text
}

/// Formats a progress message. Estimates the remaining time from the recent rate, capped at
/// `time_left`.
fn line(
    doing: &str,
    done: u32,
    parts: u32,
    lately: u32,
    within: Duration,
    until: Option<Duration>,
) -> String {
    let mut text = format!("{doing}: {}", grouped(done.into()));
    if parts != ENDLESS {
        text += &format!(" of {}", grouped(parts.into()));
    }
    if lately == 0 {
        return format!("{text}, none recently");
    }
    let per_s = f64::from(lately) / within.as_secs_f64();
    let left_s = f64::from(parts.saturating_sub(done)) / per_s;
    let left_s = until.map_or(left_s, |until| left_s.min(until.as_secs_f64()));
    format!("{text}, {per_s:.0} a second, {left_s:.0} s to go")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_recent_speed() {
        let line = |done, parts, lately, until: Option<u64>| {
            let within = Duration::from_secs(3);
            let until = until.map(Duration::from_secs);
            super::line("families", done, parts, lately, within, until)
        };
        let printed = line(250_000, 1_000_000, 30_000, None);
        assert_eq!(printed, "families: 250,000 of 1,000,000, 10000 a second, 75 s to go");
        assert_eq!(line(999, 1_000, 0, None), "families: 999 of 1,000, none recently");
        let printed = line(250_000, ENDLESS, 30_000, Some(7));
        assert_eq!(printed, "families: 250,000, 10000 a second, 7 s to go");
    }

    #[test]
    fn a_bar_shows_the_share_that_is_done() {
        let drawn = bar("tokens", 250_000, 1_000_000, Duration::from_secs(10));
        assert_eq!(drawn, "tokens [=====               ] 25%, 30 s to go");
    }

    #[tokio::test(start_paused = true)]
    async fn each_part_is_taken_once_and_none_after_the_end() {
        let progress = Progress::new(3, None);
        let taken: Vec<u32> = std::iter::from_fn(|| progress.take()).collect();
        assert_eq!(taken, [0, 1, 2]);
        let bounded = Progress::new(3, Some(Instant::now() + Duration::from_secs(1)));
        assert_eq!(bounded.take(), Some(0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(bounded.take(), None);
    }
}
