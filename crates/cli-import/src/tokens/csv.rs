//! Parses comma-separated values (RFC 4180) as databases and spreadsheets write them: with
//! semicolons or tabs, quoted cells that span several lines, lines above the header, and empty
//! lines.

use std::io::BufRead;

use super::lines::{LINE_BYTES_MAX, LineReader};

/// A row of a table.
#[derive(Debug, PartialEq, Eq)]
pub struct CsvRow {
    /// The line on which the row starts.
    pub line: usize,
    pub cells: Vec<String>,
    /// Whether the row ends with a line break.
    pub is_terminated: bool,
}

/// Reads lines until `is_header` accepts the cells of one. Returns that line's separator and column
/// names, or `None` if the file has no header.
pub fn find_header(
    lines: &mut LineReader<impl BufRead>,
    is_header: &dyn Fn(&[String]) -> bool,
) -> Result<Option<(char, Vec<String>)>, String> {
    while let Some(line) = lines.next_line()? {
        // Reject the vertical output formats of `psql` and `mysql`.
        let is_psql_record = line.starts_with("-[ RECORD");
        let is_mysql_record = line.starts_with("*****") && line.contains(" 1. row ");
        if is_psql_record || is_mysql_record {
            return Err("it has a line for each value: export it as CSV".to_owned());
        }

        let count = |separator: &char| line.matches(*separator).count();
        // Pick the most frequent separator. The comma comes last, so that it wins a tie.
        let separator = ['│', '|', '\t', ';', ','].into_iter().max_by_key(count).unwrap_or(',');

        let mut row = RowBuilder::default();
        row.push_line(&line, separator);
        let names: Vec<String> = row.finish().iter().map(|name| name.trim().to_owned()).collect();
        if is_header(&names) {
            return Ok(Some((separator, names)));
        }
    }
    Ok(None)
}

/// Returns the next data row. Skips blank lines, table borders and row-count footers.
pub fn next_row(
    lines: &mut LineReader<impl BufRead>,
    separator: char,
) -> Result<Option<CsvRow>, String> {
    let mut row = RowBuilder::default();
    let mut first_line = lines.number;
    let mut row_bytes = 0;
    while let Some(text) = lines.next_line()? {
        row.push_line(&text, separator);
        row_bytes += text.len();
        // Give up on an unclosed quote before it has read the whole file into one cell.
        if row.is_inside_quotes && row_bytes > LINE_BYTES_MAX {
            break;
        }

        // A line break inside quotes belongs to the cell, so the row continues on the next line.
        if !row.is_inside_quotes {
            let cells = std::mem::take(&mut row).finish();
            if !is_decoration(&cells) {
                return Ok(Some(CsvRow {
                    line: first_line,
                    cells,
                    is_terminated: text.ends_with('\n'),
                }));
            }
            first_line = lines.number;
            row_bytes = 0;
        }
    }

    if row.is_inside_quotes {
        Err(format!("the quotation mark in line {first_line} is never closed"))
    } else {
        Ok(None)
    }
}

/// Returns whether a row is blank, or is a table border or a "(2 rows)" footer as printed by `psql`
/// and `mysql`.
fn is_decoration(cells: &[String]) -> bool {
    let is_border =
        |cell: &String| cell.chars().all(|c| c.is_whitespace() || "-+─┼├┤└┴┘".contains(c));
    let is_row_count = |cell: &str| {
        let count = cell.strip_prefix('(').and_then(|rest| rest.split_once(" row"));
        count.is_some_and(|(count, _)| count.parse::<u64>().is_ok())
    };
    cells.iter().all(is_border) || matches!(cells, [only] if is_row_count(only))
}

/// A row whose lines are still being read.
#[derive(Default)]
struct RowBuilder {
    cells: Vec<String>,
    cell: String,
    is_inside_quotes: bool,
}

impl RowBuilder {
    fn push_line(&mut self, line: &str, separator: char) {
        let mut characters = line.chars().peekable();
        while let Some(character) = characters.next() {
            if self.is_inside_quotes {
                match character {
                    // A doubled quotation mark stands for a literal one.
                    '"' if characters.next_if_eq(&'"').is_some() => self.cell.push('"'),
                    '"' => self.is_inside_quotes = false,
                    other => self.cell.push(other),
                }
            } else if character == '"' && self.cell.trim_end().is_empty() {
                // A quote is special only at the start of a cell. Drop any whitespace before it.
                self.cell.clear();
                self.is_inside_quotes = true;
            } else if character == separator {
                self.cells.push(std::mem::take(&mut self.cell));
            } else if character != '\n' {
                self.cell.push(character);
            }
        }
    }

    fn finish(mut self) -> Vec<String> {
        self.cells.push(self.cell);
        self.cells
    }
}
