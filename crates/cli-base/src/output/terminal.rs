//! Terminal-only output features: colour, line wrapping and a progress line.

use std::io::{self, IsTerminal, Write as _};
use std::os::fd::AsFd;

use clap::builder::styling::{AnsiColor, Style};
use parking_lot::Mutex;
use unicode_width::UnicodeWidthStr as _;

pub const STRONG: Style = Style::new().bold();
pub const FAINT: Style = Style::new().dimmed();
pub const GOOD: Style = AnsiColor::Green.on_default();
pub const CAUTION: Style = AnsiColor::Yellow.on_default();
pub const BAD: Style = AnsiColor::Red.on_default();
pub const LITERAL: Style = AnsiColor::Cyan.on_default();

/// The width of help texts, and the fallback if a terminal doesn't report its width.
pub const DEFAULT_COLUMNS: usize = 80;

/// Moves the cursor to the start of the line, and erases the line.
const CLEAR_LINE: &str = "\r\x1b[K";

/// Whether the terminal's last line shows progress. Held while printing, so that a redraw can't
/// interleave with other output.
static SHOWS_PROGRESS: Mutex<bool> = Mutex::new(false);

/// The capabilities of an output stream. The default is a pipe or file: no colour or wrapping.
#[derive(Debug, Clone, Copy, Default)]
pub struct TerminalCapabilities {
    /// The terminal's width, or `None` if the stream is not a terminal.
    pub columns: Option<usize>,
    pub has_colour: bool,
}

impl TerminalCapabilities {
    pub fn detect(stream: impl IsTerminal + AsFd) -> Self {
        if !stream.is_terminal() {
            return Self::default();
        }

        let columns = match terminal_size::terminal_size_of(stream) {
            Some((terminal_size::Width(width), _height)) => usize::from(width),
            None => DEFAULT_COLUMNS,
        };
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { columns: Some(columns), has_colour: !no_colour && !is_dumb_terminal() }
    }

    /// Returns whether the terminal can overwrite earlier output.
    pub fn can_redraw(self) -> bool {
        self.columns.is_some() && !is_dumb_terminal()
    }

    /// Applies `style` to `text` if the stream supports colour.
    pub fn paint(self, style: Style, text: &str) -> String {
        // `{style}` writes the escape sequence that starts the style, and `{style:#}` resets it.
        if self.has_colour { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }

    /// Wraps `text` to the terminal's width. Indented `jeton` and `curl` commands are not wrapped,
    /// so that users can copy them.
    pub fn fit(self, text: &str) -> String {
        let Some(columns) = self.columns else { return text.to_owned() };
        let fit_line = |line: &str| {
            if line.starts_with("  jeton ") || line.starts_with("  curl ") {
                line.to_owned()
            } else {
                wrap_hanging(line, columns)
            }
        };
        text.split('\n').map(fit_line).collect::<Vec<_>>().join("\n")
    }
}

fn is_dumb_terminal() -> bool {
    std::env::var_os("TERM").is_some_and(|value| value == "dumb")
}

/// Wraps text at spaces. Never splits a word, even a token wider than `columns`.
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

/// Wraps a line with a hanging indent. If the line begins with indentation, or with a label and two
/// spaces, continuation lines align with the text that follows.
pub fn wrap_hanging(line: &str, columns: usize) -> String {
    if line.width() <= columns {
        return line.to_owned();
    }

    // Split the line into a label and the text to wrap. The label ends at the last double space
    // that lies in the left half of the screen.
    let text_start = line
        .rmatch_indices("  ")
        .map(|(offset, _)| offset + 2)
        .find(|offset| *offset < columns / 2);
    let (label, text) = line.split_at(text_start.unwrap_or(0));
    let indent = label.width();
    format!("{label}{}", wrap(text, columns - indent).join(&format!("\n{:indent$}", "")))
}

/// Redraws the progress line, if standard error supports it. An empty `text` clears the line.
pub fn show_progress(text: &str) {
    let screen = TerminalCapabilities::detect(io::stderr());
    let mut is_progress_visible = SHOWS_PROGRESS.lock();
    if screen.can_redraw() && (*is_progress_visible || !text.is_empty()) {
        // Truncate the text, because `CLEAR_LINE` erases only one line of the screen.
        let width = screen.columns.unwrap_or(DEFAULT_COLUMNS).saturating_sub(1);
        let _ = write!(io::stderr(), "{CLEAR_LINE}{text:.width$}");
        *is_progress_visible = !text.is_empty();
    }
}

/// Clears the progress line, and keeps it hidden while `print` runs.
pub fn without_progress<T>(print: impl FnOnce() -> T) -> T {
    let mut is_progress_visible = SHOWS_PROGRESS.lock();
    if std::mem::take(&mut *is_progress_visible) {
        let _ = write!(io::stderr(), "{CLEAR_LINE}");
    }
    print()
}
