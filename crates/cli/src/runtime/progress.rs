//! Prints the progress of long work to standard error, with an estimate of the remaining time.

use std::convert::Infallible;
use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use crate::output::say;

/// Time between two messages. Shorter work prints none.
const EVERY: Duration = Duration::from_secs(3);

/// Time between two pictures of a bar.
const REDRAW_EVERY: Duration = Duration::from_millis(200);

/// Number of parts for work that runs as long as there is time.
pub const ENDLESS: u32 = u32::MAX;

/// Work that consists of equal parts and is shared by several tasks.
#[derive(Debug)]
pub struct Progress {
    parts: u32,
    taken: AtomicU32,
    done: AtomicU32,
    /// No part begins after this time.
    until: Option<Instant>,
}

impl Progress {
    /// Starts with no part done.
    pub fn new(parts: u32, until: Option<Instant>) -> Self {
        Self { parts, taken: AtomicU32::new(0), done: AtomicU32::new(0), until }
    }

    /// Returns the number of the next part; `None` if no more may begin.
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

    /// Shows the progress until it is dropped: as a bar at a terminal, or else as a line every few
    /// seconds.
    pub async fn print(&self, doing: &str) -> Infallible {
        if self.parts != ENDLESS && self.until.is_none() && std::io::stderr().is_terminal() {
            return self.draw(doing).await;
        }
        let mut ticks = interval_at(Instant::now() + EVERY, EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut before, mut at) = (0, Instant::now());
        loop {
            ticks.tick().await;
            let (done, now) = (self.done.load(Ordering::Relaxed), Instant::now());
            let until = self.until.map(|until| until.saturating_duration_since(now));
            say(&line(doing, done, self.parts, done - before, now - at, until));
            (before, at) = (done, now);
        }
    }

    async fn draw(&self, doing: &str) -> Infallible {
        let (began, line) = (Instant::now(), TerminalLine);
        loop {
            sleep(REDRAW_EVERY).await;
            line.replace(&bar(
                doing,
                self.done.load(Ordering::Relaxed),
                self.parts,
                began.elapsed(),
            ));
        }
    }
}

/// The terminal's current line, which is empty again when this is dropped.
struct TerminalLine;

impl TerminalLine {
    fn replace(&self, text: &str) {
        let _ = write!(std::io::stderr(), "\r\x1b[K{text}");
    }
}

impl Drop for TerminalLine {
    fn drop(&mut self) {
        self.replace("");
    }
}

/// Formats the progress for a line of 80 columns.
fn bar(doing: &str, done: u32, parts: u32, took: Duration) -> String {
    let share = f64::from(done) / f64::from(parts.max(done).max(1));
    let filled = "=".repeat((share * 20.0) as usize);
    let mut text = format!("{doing} [{filled:<20}] {:.0}% {}", share * 100.0, grouped(done.into()));
    if done > 0 {
        text += &format!(", {:.0} s to go", took.as_secs_f64() * (1.0 - share) / share);
    }
    text
}

/// Formats the progress. Estimates the remaining time from the recent speed, unless the time is up
/// before.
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

/// Formats a number with commas between thousands.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_recent_speed() {
        let line = |done, parts, lately, until: Option<u64>| {
            let (within, until) = (Duration::from_secs(3), until.map(Duration::from_secs));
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
        assert_eq!(drawn, "tokens [=====               ] 25% 250,000, 30 s to go");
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
