//! Lays out a table. Piped output has every column, and one line per row. At a narrow terminal, the
//! last column wraps, or trailing columns are hidden.

use clap::builder::styling::Style;
use unicode_width::UnicodeWidthStr as _;

use super::terminal::{BAD, DOUBTFUL, FAINT, GOOD, STRONG, Screen, wrap};

const GAP: usize = 2;
/// The minimum width of a wrapped column.
const WRAPPED_MIN: usize = 24;
/// Columns that are never hidden.
const KEPT: [&str; 2] = ["STATE", "WHAT"];

/// Renders a table. Without headings, the first cell of each row is its label.
pub(super) fn render(headings: &[&str], rows: &[Vec<String>], screen: Screen) -> String {
    let head: Vec<String> = headings.iter().map(|it| (*it).to_owned()).collect();
    let lines: Vec<_> = std::iter::once(&head).filter(|it| !it.is_empty()).chain(rows).collect();
    let shown = columns(headings, &lines, screen.columns.unwrap_or(usize::MAX));
    let mut text = String::new();
    for (nth, line) in lines.iter().enumerate() {
        let mut printed = String::new();
        let mut indent = 0;
        for (cell, column, width) in
            shown.iter().filter_map(|it| Some((line.get(it.0)?, it.0, it.1)))
        {
            let style = match headings.get(column) {
                Some(_) if nth == 0 => STRONG,
                Some(heading) => style_of(heading, cell),
                None if column == 0 => FAINT,
                None => style_of(&line[0], cell),
            };
            printed += &screen.paint(style, &wrap(cell, width).join(&format!("\n{:indent$}", "")));
            printed += &" ".repeat(width.saturating_sub(cell.width()) + GAP);
            indent += width + GAP;
        }
        text += &format!("{}\n", printed.trim_end());
    }
    let hidden = headings.iter().enumerate().filter(|(nth, _)| shown.iter().all(|it| it.0 != *nth));
    let hidden: Vec<_> = hidden.map(|(_, heading)| *heading).collect();
    if !hidden.is_empty() && !rows.is_empty() {
        let hint = format!("A wider window or a pipe also shows {}.", hidden.join(", "));
        text += &format!("{}\n", screen.paint(FAINT, &screen.fit(&hint)));
    }
    text
}

/// Returns the index and width of each column that fits into `max_width`.
fn columns(headings: &[&str], lines: &[&Vec<String>], room: usize) -> Vec<(usize, usize)> {
    let cells = |column: usize| lines.iter().filter_map(move |line| line.get(column));
    let all = 0..lines.iter().map(|line| line.len()).max().unwrap_or(0);
    let width = |column| cells(column).map(|cell| cell.width()).max().unwrap_or(0);
    let mut shown: Vec<_> = all.map(|column| (column, width(column))).collect();
    while let Some(((last, width), before)) = shown.split_last_mut() {
        let left = room.saturating_sub(before.iter().map(|it| it.1 + GAP).sum());
        let words_fit = cells(*last).flat_map(|it| it.split(' ')).all(|it| it.width() <= left);
        if *width <= left || left >= WRAPPED_MIN && (words_fit || headings.is_empty()) {
            *width = left.min(*width);
            break;
        }
        let may_go = |(column, _): &(usize, _)| {
            headings.get(*column).is_some_and(|heading| !KEPT.contains(heading))
        };
        let Some(next) = shown.iter().rposition(may_go).filter(|nth| *nth > 0) else { break };
        shown.remove(next);
    }
    shown
}

/// Returns a cell's style. Only states and results are styled, because other cells may contain the
/// same words by chance.
fn style_of(label: &str, cell: &str) -> Style {
    match (label, cell.to_ascii_lowercase().as_str()) {
        ("result", _) => STRONG,
        ("state" | "STATE", "ok" | "healthy" | "active" | "alive" | "done" | "free") => GOOD,
        ("state" | "STATE", "revoked" | "dead" | "not serving") => BAD,
        ("state" | "STATE", state) if state.starts_with("unreachable") => BAD,
        ("state" | "STATE", _) => DOUBTFUL,
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(columns: Option<usize>, headings: &[&str], row: &[&str]) -> String {
        let row = row.iter().map(|cell| (*cell).to_owned()).collect();
        render(headings, &[row], Screen { columns, has_colour: false })
    }

    #[test]
    fn a_narrow_terminal_keeps_the_state_and_names_what_it_hides() {
        let headings = ["NAME", "DEVICE", "STATE"];
        let long = "x".repeat(50);
        let row = ["田中太郎", &long, "ok"];
        let narrow = "NAME      STATE\n田中太郎  ok\nA wider window or a pipe also shows DEVICE.\n";
        assert_eq!(at(Some(60), &headings, &row), narrow);
        assert!(at(None, &headings, &row).ends_with(&format!("{long}  ok\n")));
    }

    #[test]
    fn words_wrap_below_their_column_and_tokens_stay_whole() {
        let why = ["why", "the user was logged out everywhere"];
        assert_eq!(at(Some(30), &[], &why), "why  the user was logged out\n     everywhere\n");
        let token = "t".repeat(99);
        assert_eq!(at(Some(40), &[], &["token", &token]), format!("token  {token}\n"));
    }
}
