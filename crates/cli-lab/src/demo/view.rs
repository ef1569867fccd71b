//! The demo's live view: a few lines that update in place on a terminal, otherwise plain progress
//! lines.
//!
//! Everything goes to standard error, since standard output is for the result.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::time::Duration;

use jeton_harness::recorder::Totals;
use tokio::time::Instant;

/// Interval between updates on a terminal.
pub const TERMINAL_UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between progress lines when standard error is not a terminal.
pub const PLAIN_UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// One node's line in the demo's progress display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLine {
    /// The node's name.
    pub name: String,
    /// `leader`, `follower`, or `down` if the node doesn't respond.
    pub role: &'static str,
    /// The last log index that the node has applied.
    pub applied: Option<u64>,
}

/// Shows the progress on standard error.
#[derive(Debug)]
pub struct ProgressDisplay {
    is_terminal: bool,
    started_at: Instant,
    /// The number of terminal lines that the next update must erase.
    drawn_lines: usize,
    last_update: (Instant, Totals),
}

impl ProgressDisplay {
    /// Creates a view that redraws its lines if standard error is a terminal.
    pub fn new() -> Self {
        let now = Instant::now();
        Self {
            is_terminal: io::stderr().is_terminal(),
            started_at: now,
            drawn_lines: 0,
            last_update: (now, Totals::default()),
        }
    }

    /// Returns how often [`Self::update`] should be called.
    pub fn update_interval(&self) -> Duration {
        if self.is_terminal { TERMINAL_UPDATE_INTERVAL } else { PLAIN_UPDATE_INTERVAL }
    }

    /// Prints an event on a line that later updates don't erase.
    pub fn print_event(&mut self, message: &str) {
        let line = format!("{} {message}", format_elapsed(self.started_at.elapsed()));
        write_stderr(&self.take_erase_sequence());
        jeton_cli_base::output::print_stderr(&line);
    }

    /// Prints the current state. Replaces the last update on a terminal.
    pub fn update(&mut self, totals: Totals, nodes: &[NodeLine]) {
        let now = Instant::now();
        let (previous_time, previous_totals) = self.last_update;
        let rotations_per_s =
            rate_per_second(totals.rotated - previous_totals.rotated, now - previous_time);
        self.last_update = (now, totals);

        let text = if self.is_terminal {
            let lines =
                format_for_terminal(self.started_at.elapsed(), totals, rotations_per_s, nodes);
            let erase_sequence = self.take_erase_sequence();
            self.drawn_lines = lines.lines().count();
            erase_sequence + &lines
        } else {
            format_plain(self.started_at.elapsed(), totals, rotations_per_s)
        };
        write_stderr(&text);
    }

    /// Erases the lines of the last update from the terminal.
    pub fn finish(&mut self) {
        let erase_sequence = self.take_erase_sequence();
        write_stderr(&erase_sequence);
    }

    /// Returns the escape sequence that erases the last update, and resets the count of drawn
    /// lines.
    fn take_erase_sequence(&mut self) -> String {
        match std::mem::take(&mut self.drawn_lines) {
            0 => String::new(),
            // Move the cursor up, and clear the rest of the screen.
            lines => format!("\x1b[{lines}A\x1b[J"),
        }
    }
}

fn format_for_terminal(
    elapsed: Duration,
    totals: Totals,
    rotations_per_s: u64,
    nodes: &[NodeLine],
) -> String {
    let mut text = String::new();
    for node in nodes {
        let applied_label = node.applied.map(|a| format!("applied {a}")).unwrap_or_default();
        // Writing to a String can't fail.
        let _ = writeln!(text, "   {:<8} {:<10} {applied_label}", node.name, node.role);
    }

    // Split the counts over two lines, so that the terminal doesn't wrap them. After a wrapped
    // line, the next update would erase too few lines.
    let [refreshes, others] = format_counts(totals, rotations_per_s);
    format!("{text}{} {refreshes},\n{:9} {others}\n", format_elapsed(elapsed), "")
}

fn format_plain(elapsed: Duration, totals: Totals, rotations_per_s: u64) -> String {
    format!("{} {}\n", format_elapsed(elapsed), format_counts(totals, rotations_per_s).join(", "))
}

fn format_counts(totals: Totals, rotations_per_s: u64) -> [String; 2] {
    let Totals { rotated, replayed, reused, revoked, refused_revoked, codes, grants, .. } = totals;
    [
        format!(
            "{rotated} rotated ({rotations_per_s}/s), {replayed} replayed, {reused} thefts caught"
        ),
        format!(
            "{revoked} revocations, {refused_revoked} refused as revoked, {codes} codes, \
             {grants} locks"
        ),
    ]
}

fn rate_per_second(count: u64, time: Duration) -> u64 {
    let millis = jeton_core::ids::millis(time).max(1);
    count.saturating_mul(1_000) / millis
}

fn format_elapsed(elapsed: Duration) -> String {
    format!("[{:>5.1} s]", elapsed.as_secs_f64())
}

/// Writes to standard error, ignoring write errors.
fn write_stderr(text: &str) {
    let mut out = io::stderr().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_progress_lines_are_erased_from_the_terminal_exactly_once() {
        let mut progress_display = ProgressDisplay { is_terminal: true, ..ProgressDisplay::new() };
        assert_eq!(progress_display.take_erase_sequence(), "");

        let nodes = [NodeLine { name: "node-1".into(), role: "leader", applied: Some(9) }];
        progress_display.update(Totals::default(), &nodes);
        assert_eq!(progress_display.drawn_lines, 3);
        assert_eq!(progress_display.take_erase_sequence(), "\x1b[3A\x1b[J");
        assert_eq!(progress_display.take_erase_sequence(), "");
    }

    #[test]
    fn progress_lines_of_the_demo_fit_in_80_columns() {
        let rotated = 9_999_999;
        let replayed = 999_999;
        let reused = 9_999;
        let revoked = 9_999;
        let refused_revoked = 99_999;
        let codes = 99_999;
        let grants = 99_999;
        let totals = Totals { rotated, replayed, reused, revoked, ..Totals::default() };
        let totals = Totals { refused_revoked, codes, grants, ..totals };

        let lines = format_for_terminal(Duration::from_secs(600), totals, 99_999, &[]);
        assert!(lines.lines().all(|line| line.len() <= 80), "{lines}");
    }

    #[test]
    fn rate_converts_a_count_and_a_duration_to_events_per_second() {
        assert_eq!(rate_per_second(50, Duration::from_millis(250)), 200);
        assert_eq!(rate_per_second(5, Duration::ZERO), 5_000);
    }
}
