//! What output gets only at a terminal: colour, a limited width, and a line that shows progress.

use std::io::{self, IsTerminal, Write as _};
use std::os::fd::AsFd;

use clap::builder::styling::{AnsiColor, Style};
use parking_lot::Mutex;
use unicode_width::UnicodeWidthStr as _;

pub const STRONG: Style = Style::new().bold();
pub const FAINT: Style = Style::new().dimmed();
pub const GOOD: Style = AnsiColor::Green.on_default();
pub const DOUBTFUL: Style = AnsiColor::Yellow.on_default();
pub const BAD: Style = AnsiColor::Red.on_default();
pub const LITERAL: Style = AnsiColor::Cyan.on_default();

/// The width of help, and of a terminal that doesn't report its own.
pub const COLUMNS: usize = 80;

/// Whether the terminal's last line shows progress.
static SHOWS_PROGRESS: Mutex<bool> = Mutex::new(false);

/// Where text goes. The default is a pipe or a file, which gets all text as it is.
#[derive(Debug, Clone, Copy, Default)]
pub struct Screen {
    pub columns: Option<usize>,
    pub has_colour: bool,
}

impl Screen {
    pub fn of(stream: impl IsTerminal + AsFd) -> Self {
        if !stream.is_terminal() {
            return Self::default();
        }
        let columns = terminal_size::terminal_size_of(stream).map_or(COLUMNS, |it| it.0.0.into());
        let is_refused = std::env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty());
        Self { columns: Some(columns), has_colour: !is_refused && !is_dumb() }
    }

    /// Whether what was written can be replaced.
    pub fn can_redraw(self) -> bool {
        self.columns.is_some() && !is_dumb()
    }

    pub fn paint(self, style: Style, text: &str) -> String {
        if self.has_colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }

    /// Breaks long lines. Indented commands stay whole, so that they can be copied.
    pub fn fit(self, text: &str) -> String {
        let Some(columns) = self.columns else { return text.to_owned() };
        let fit = |line: &str| {
            if line.starts_with("  jeton ") || line.starts_with("  curl ") {
                line.to_owned()
            } else {
                wrap_hanging(line, columns)
            }
        };
        text.split('\n').map(fit).collect::<Vec<_>>().join("\n")
    }
}

fn is_dumb() -> bool {
    std::env::var_os("TERM").is_some_and(|it| it == "dumb")
}

/// Breaks a text between its words. A longer word, such as a token, stays whole.
pub fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= columns => {
                *line += &format!(" {word}")
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// The same for a line whose text follows an indentation, or a label and two blanks.
pub fn wrap_hanging(line: &str, columns: usize) -> String {
    if line.width() <= columns {
        return line.to_owned();
    }
    let start = line.rmatch_indices("  ").map(|(at, _)| at + 2).find(|at| *at < columns / 2);
    let (label, text) = line.split_at(start.unwrap_or(0));
    let indent = label.width();
    format!("{label}{}", wrap(text, columns - indent).join(&format!("\n{:indent$}", "")))
}

/// Replaces the line of progress, if standard error can show one. An empty text removes it.
pub fn show_progress(text: &str) {
    let screen = Screen::of(io::stderr());
    let mut is_shown = SHOWS_PROGRESS.lock();
    if screen.can_redraw() && (*is_shown || !text.is_empty()) {
        // A line that wraps could not be replaced.
        let room = screen.columns.unwrap_or(COLUMNS).saturating_sub(1);
        let _ = write!(io::stderr(), "\r\x1b[K{text:.room$}");
        *is_shown = !text.is_empty();
    }
}

/// Prints something else, while the line of progress is out of the way.
pub fn without_progress<T>(print: impl FnOnce() -> T) -> T {
    let mut is_shown = SHOWS_PROGRESS.lock();
    if std::mem::take(&mut *is_shown) {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    print()
}
