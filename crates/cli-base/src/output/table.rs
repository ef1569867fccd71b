//! Lays out a table. Piped output has every column, and one line per row. At a narrow terminal, the
//! last column wraps, or trailing columns are hidden.

use clap::builder::styling::Style;
use unicode_width::UnicodeWidthStr as _;

use super::terminal::{BAD, CAUTION, FAINT, GOOD, STRONG, TerminalCapabilities, wrap};

const COLUMN_GAP: usize = 2;
/// The minimum width of a wrapped column.
const WRAP_WIDTH_MIN: usize = 24;
/// The headings of the columns that are never hidden, however narrow the terminal is.
const REQUIRED_COLUMNS: [&str; 2] = ["STATE", "WHAT"];

/// A visible column.
struct Column {
    /// The index of the column's cell in each row.
    index: usize,
    width: usize,
}

/// Renders a table. Without headings, the first cell of each row is its label.
pub(super) fn render(
    headings: &[&str],
    rows: &[Vec<String>],
    screen: TerminalCapabilities,
) -> String {
    let heading_row: Vec<String> = headings.iter().map(|heading| (*heading).to_owned()).collect();
    let lines: Vec<_> =
        std::iter::once(&heading_row).filter(|line| !line.is_empty()).chain(rows).collect();
    let visible_columns = fit_columns(headings, &lines, screen.columns.unwrap_or(usize::MAX));

    let mut text = String::new();
    for (line_index, line) in lines.iter().enumerate() {
        let mut row_text = String::new();
        let mut indent = 0;
        for &Column { index: column, width } in &visible_columns {
            let Some(cell) = line.get(column) else { continue };
            // In a table without headings, column 0 holds the labels, and a row's label selects the
            // style of its other cells.
            let style = match headings.get(column) {
                Some(_) if line_index == 0 => STRONG,
                Some(heading) => cell_style(heading, cell),
                None if column == 0 => FAINT,
                None => cell_style(&line[0], cell),
            };

            // Continuation lines of a wrapped cell are indented to the start of its column.
            let line_break = format!("\n{:indent$}", "");
            row_text += &screen.paint(style, &wrap(cell, width).join(&line_break));
            row_text += &" ".repeat(width.saturating_sub(cell.width()) + COLUMN_GAP);
            indent += width + COLUMN_GAP;
        }
        text += &format!("{}\n", row_text.trim_end());
    }

    // Tell the user which columns didn't fit.
    let mut hidden_headings = Vec::new();
    for (index, heading) in headings.iter().enumerate() {
        let is_visible = visible_columns.iter().any(|column| column.index == index);
        if !is_visible {
            hidden_headings.push(*heading);
        }
    }
    if !hidden_headings.is_empty() && !rows.is_empty() {
        let hint = format!("A wider window or a pipe also shows {}.", hidden_headings.join(", "));
        text += &format!("{}\n", screen.paint(FAINT, &screen.fit(&hint)));
    }
    text
}

/// Returns the columns that fit into `max_width`.
fn fit_columns(headings: &[&str], lines: &[&Vec<String>], max_width: usize) -> Vec<Column> {
    let column_cells = |column: usize| lines.iter().filter_map(move |line| line.get(column));
    let column_indexes = 0..lines.iter().map(|line| line.len()).max().unwrap_or(0);
    let column_width = |column| column_cells(column).map(|cell| cell.width()).max().unwrap_or(0);
    let mut visible_columns: Vec<_> =
        column_indexes.map(|index| Column { index, width: column_width(index) }).collect();

    // Hide columns one at a time, until the last visible column fits into the remaining width, with
    // or without wrapping its text.
    while let Some((last, earlier_columns)) = visible_columns.split_last_mut() {
        let used_width: usize =
            earlier_columns.iter().map(|column| column.width + COLUMN_GAP).sum();
        let remaining_width = max_width.saturating_sub(used_width);
        let words_fit = column_cells(last.index)
            .flat_map(|cell| cell.split(' '))
            .all(|word| word.width() <= remaining_width);
        // A table without headings has no column that may be hidden, so it wraps even if a long
        // word overflows.
        let can_wrap = remaining_width >= WRAP_WIDTH_MIN && (words_fit || headings.is_empty());
        if last.width <= remaining_width || can_wrap {
            last.width = remaining_width.min(last.width);
            break;
        }

        // Hide the rightmost optional column, but never the first column.
        let is_optional = |column: &Column| {
            headings.get(column.index).is_some_and(|heading| !REQUIRED_COLUMNS.contains(heading))
        };
        let Some(index_to_hide) =
            visible_columns.iter().rposition(is_optional).filter(|index| *index > 0)
        else {
            break;
        };
        visible_columns.remove(index_to_hide);
    }
    visible_columns
}

/// Returns a cell's style. Only cells that hold a state or a result are styled, because other cells
/// may contain a word such as `ACTIVE` by chance.
fn cell_style(label: &str, cell: &str) -> Style {
    match (label, cell.to_ascii_lowercase().as_str()) {
        ("result", _) => STRONG,
        ("state" | "STATE", "ok" | "healthy" | "active" | "alive" | "done" | "free") => GOOD,
        ("state" | "STATE", "revoked" | "dead" | "not serving") => BAD,
        ("state" | "STATE", state) if state.starts_with("unreachable") => BAD,
        ("state" | "STATE", _) => CAUTION,
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_row(columns: Option<usize>, headings: &[&str], row: &[&str]) -> String {
        let row = row.iter().map(|cell| (*cell).to_owned()).collect();
        render(headings, &[row], TerminalCapabilities { columns, has_colour: false })
    }

    #[test]
    fn narrow_terminal_keeps_state_column_and_lists_hidden_columns() {
        let headings = ["NAME", "DEVICE", "STATE"];
        let long_cell = "x".repeat(50);
        let row = ["田中太郎", &long_cell, "ok"];

        let expected_narrow_table =
            "NAME      STATE\n田中太郎  ok\nA wider window or a pipe also shows DEVICE.\n";
        assert_eq!(render_row(Some(60), &headings, &row), expected_narrow_table);
        assert!(render_row(None, &headings, &row).ends_with(&format!("{long_cell}  ok\n")));
    }

    #[test]
    fn long_cell_wraps_within_its_column_without_splitting_words() {
        let row = ["why", "the user was logged out everywhere"];
        assert_eq!(
            render_row(Some(30), &[], &row),
            "why  the user was logged out\n     everywhere\n"
        );

        let token = "t".repeat(99);
        assert_eq!(render_row(Some(40), &[], &["token", &token]), format!("token  {token}\n"));
    }
}
