//! Parses comma-separated values (RFC 4180) as databases and spreadsheets write them: with
//! semicolons or tabs, quoted cells that span several lines, lines above the header, and empty
//! lines.

/// The cells of a row, and the line in which it begins.
#[derive(Debug, PartialEq, Eq)]
pub struct Cells {
    pub line: usize,
    pub cells: Vec<String>,
}

/// Returns the separator that this header most likely uses.
pub fn separator(header: &str) -> char {
    let count = |separator: &char| header.chars().filter(|c| c == separator).count();
    let separators = [',', ';', '\t', '|'];
    // If there is none at all, this returns the comma.
    separators.into_iter().rev().max_by_key(count).unwrap_or(',')
}

/// Returns all rows that are not empty. The error is the line of a quote that is never closed.
pub fn rows(text: &str, separator: char) -> Result<Vec<Cells>, usize> {
    let mut rows = Vec::new();
    let (mut line, mut row) = (1, Cells { line: 1, cells: Vec::new() });
    let (mut cell, mut quoted_since) = (String::new(), None);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        if character == '\n' {
            line += 1;
        }
        match (quoted_since, character) {
            (Some(_), '"') if characters.next_if_eq(&'"').is_some() => cell.push('"'),
            (Some(_), '"') => quoted_since = None,
            (Some(_), other) => cell.push(other),
            (None, '"') if cell.trim().is_empty() => {
                cell.clear();
                quoted_since = Some(line);
            }
            (None, '\r') if characters.peek() == Some(&'\n') => {}
            (None, '\n') => {
                row.cells.push(std::mem::take(&mut cell));
                let done = std::mem::replace(&mut row, Cells { line, cells: Vec::new() });
                rows.extend(done.unless_blank());
            }
            (None, other) if other == separator => row.cells.push(std::mem::take(&mut cell)),
            (None, other) => cell.push(other),
        }
    }
    if let Some(line) = quoted_since {
        return Err(line);
    }
    row.cells.push(cell);
    rows.extend(row.unless_blank());
    Ok(rows)
}

impl Cells {
    fn unless_blank(self) -> Option<Self> {
        self.cells.iter().any(|cell| !cell.trim().is_empty()).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<(usize, Vec<String>)> {
        let rows = rows(text, separator(text.lines().next().unwrap_or_default())).unwrap();
        rows.into_iter().map(|row| (row.line, row.cells)).collect()
    }

    #[test]
    fn cells_are_read_as_they_were_written() {
        let text = "a,b\r\n\"x, \"\"y\"\"\nz\", 2 \r\n\r\n,,\r\n3,\"4\"";
        let rows = read(text);
        let found: Vec<(usize, Vec<&str>)> = rows
            .iter()
            .map(|(line, cells)| (*line, cells.iter().map(String::as_str).collect()))
            .collect();
        assert_eq!(
            found,
            [(1, vec!["a", "b"]), (2, vec!["x, \"y\"\nz", " 2 "]), (6, vec!["3", "4"])]
        );
        assert_eq!(read("a;b\n1;2")[1].1, ["1", "2"]);
        assert_eq!(read("a\tb\n1\t2")[1].1, ["1", "2"]);
        assert_eq!(read("a\n1")[1].1, ["1"]);
        assert!(read("").is_empty());
    }

    #[test]
    fn a_quote_that_is_never_closed_is_found() {
        assert_eq!(rows("a,b\n1,\"2\n3,4\n", ','), Err(2));
    }
}
