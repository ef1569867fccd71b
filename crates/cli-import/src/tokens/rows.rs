//! Reads the rows of an export one by one, in any of its formats: JSON Lines, a JSON array, or CSV.
//! It doesn't know what the columns mean.

use std::fmt;
use std::io::BufRead;
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;

use super::csv::{self, CsvRow};
use super::lines::LineReader;

/// A row, with the names of its columns.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The line number, or the element's number in a JSON array.
    pub line: usize,
    /// Pairs of column name and value. A null value is an empty string. Nested JSON members have
    /// names like `user.id`.
    pub cells: Vec<(Arc<str>, String)>,
    /// Whether the row's last cell is empty and no line break follows it. The file may then have
    /// been cut off just before the cell's value.
    pub may_be_truncated: bool,
}

/// A row with an error.
#[derive(Debug, PartialEq, Eq)]
pub struct RowError {
    pub line: usize,
    pub reason: String,
}

enum FileFormat {
    JsonLines,
    /// A sequence of multi-line JSON objects.
    JsonObjects,
    JsonArray {
        /// The number of elements read so far. Errors use it in place of a line number.
        index: usize,
        /// Whether the reader is outside an array: before a `[`, or after a `]`.
        is_outside_array: bool,
    },
    Csv {
        separator: char,
        names: Vec<Arc<str>>,
    },
}

/// An iterator over the rows of a file. Each item is a nested `Result`: the inner error concerns
/// only that row, and the outer error means that the rest of the file can't be read.
pub struct Rows<R> {
    lines: LineReader<R>,
    file_format: FileFormat,
}

impl<R: BufRead> Rows<R> {
    /// Detects the file's format from its first bytes. For CSV, `is_header` decides which line is
    /// the header.
    pub fn open(text: R, is_header: &dyn Fn(&[String]) -> bool) -> Result<Self, String> {
        let mut lines = LineReader::new(text)?;

        // Find the first byte that isn't whitespace, without consuming any input: a leading tab may
        // be a column separator in a CSV header.
        let first_bytes = lines.buffered()?.trim_ascii_start();
        let file_format = match first_bytes.first() {
            None => FileFormat::JsonLines,
            Some(b'{') if is_json_lines(first_bytes) => FileFormat::JsonLines,
            Some(b'{') => FileFormat::JsonObjects,
            Some(b'[') => FileFormat::JsonArray { index: 0, is_outside_array: true },
            Some(_) => {
                let (separator, names) = csv::find_header(&mut lines, is_header)?.ok_or(
                    "no line names a column \"token\" (or \"digest\"): a CSV file needs a header \
                     with the columns token, subject and client. If the tokens are in another \
                     column, add --column token=NAME",
                )?;
                FileFormat::Csv { separator, names: names.into_iter().map(Arc::from).collect() }
            }
        };
        Ok(Self { lines, file_format })
    }

    fn next_row(&mut self) -> Result<Option<Result<Row, RowError>>, String> {
        let lines = &mut self.lines;
        match &mut self.file_format {
            FileFormat::JsonLines => {
                // Skip blank lines.
                lines.skip(b"")?;
                let line = lines.number;
                Ok(lines.next_line()?.map(|text| parse_json_line(line, &text)))
            }
            FileFormat::JsonObjects if lines.skip(b",")?.is_none() => Ok(None),
            FileFormat::JsonObjects => next_object(lines, lines.number, "JSON"),
            FileFormat::JsonArray { index, is_outside_array } => loop {
                match lines.skip(b",")? {
                    None if *is_outside_array => return Ok(None),
                    // Enter or leave an array. A file may contain several arrays.
                    Some(b'[') if *is_outside_array => *is_outside_array = false,
                    Some(b']') if !*is_outside_array => *is_outside_array = true,
                    _ => {
                        *index += 1;
                        return next_object(lines, *index, "a JSON array of objects");
                    }
                }
                lines.skip_byte()?;
            },
            FileFormat::Csv { separator, names } => loop {
                let Some(row) = csv::next_row(lines, *separator)? else { return Ok(None) };
                // Skip repetitions of the header, which occur if several exports were concatenated.
                let cells = row.cells.iter().map(|cell| cell.trim_start_matches('\u{feff}').trim());
                if !cells.eq(names.iter().map(|name| &**name)) {
                    return Ok(Some(parse_csv_row(row, names)));
                }
            },
        }
    }
}

impl<R: BufRead> Iterator for Rows<R> {
    type Item = Result<Result<Row, RowError>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_row().transpose()
    }
}

/// Returns whether the text is JSON Lines, even if its first object is truncated.
fn is_json_lines(beginning: &[u8]) -> bool {
    let mut lines = beginning.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty());
    let first_object = serde_json::from_slice::<JsonMembers>(lines.next().unwrap_or_default());
    // If the first line is incomplete JSON, it is either a truncated line of JSON Lines, or the
    // start of a multi-line object. Assume JSON Lines if no line follows, or if the next line
    // begins a new object.
    let is_incomplete = first_object.is_err_and(|error| error.is_eof());
    !is_incomplete || lines.next().is_none_or(|line| line.starts_with(b"{"))
}

fn parse_json_line(line: usize, text: &str) -> Result<Row, RowError> {
    // Accept trailing commas, which remain when an array is split into lines.
    let error = match serde_json::from_str::<JsonMembers>(text.trim_end().trim_end_matches(',')) {
        Ok(members) => return Ok(members.into_row(line)),
        Err(error) => error,
    };

    // Don't use serde's message, which may quote a token.
    let reason = if error.is_eof() {
        "it is not a valid JSON object: it is cut off".to_owned()
    } else {
        format!("it is not a valid JSON object from column {}", error.column())
    };
    Err(RowError { line, reason })
}

/// Parses the next JSON object as the row numbered `line`. A syntax error aborts the file, because
/// the start of the next object is then unknown. `expected` names the format in errors.
fn next_object(
    lines: &mut LineReader<impl BufRead>,
    line: usize,
    expected: &str,
) -> Result<Option<Result<Row, RowError>>, String> {
    let parse_result =
        JsonMembers::deserialize(&mut serde_json::Deserializer::from_reader(&mut *lines));
    match parse_result {
        Ok(members) => Ok(Some(Ok(members.into_row(line)))),
        Err(error) if error.is_eof() => {
            Err(format!("it is not {expected}: it is cut off in line {}", lines.number))
        }
        Err(_) => Err(format!("it is not {expected} in UTF-8 from line {}", lines.number)),
    }
}

fn parse_csv_row(
    CsvRow { line, cells, is_terminated }: CsvRow,
    names: &[Arc<str>],
) -> Result<Row, RowError> {
    let cell_count = cells.len();
    let column_count = names.len();
    if cell_count != column_count {
        let hint =
            if cell_count < column_count { "is it cut off" } else { "is a quotation mark missing" };
        let reason =
            format!("it has {cell_count} cells, but the header has {column_count}: {hint}?");
        return Err(RowError { line, reason });
    }

    let may_be_truncated =
        !is_terminated && cells.last().is_some_and(|last| last.trim().is_empty());
    let cells = names.iter().cloned().zip(cells.iter().map(|cell| normalize_null(cell)));
    Ok(Row { line, cells: cells.collect(), may_be_truncated })
}

fn normalize_null(value: &str) -> String {
    let value = value.trim();
    // Databases write `NULL` or `\N` for a missing value.
    let is_missing = value.eq_ignore_ascii_case("null") || value == "\\N";
    if is_missing { String::new() } else { value.to_owned() }
}

/// The members of a JSON object. Unlike a map, it keeps both values of a name that appears twice.
struct JsonMembers(Vec<(String, Value)>);

impl JsonMembers {
    fn into_row(self, line: usize) -> Row {
        let mut row = Row { line, ..Row::default() };
        for (name, value) in self.0 {
            flatten(&name, value, &mut row.cells);
        }
        row
    }
}

/// Appends a JSON member to `cells`, with one cell for each nested member. For example, `"user":
/// {"id": 7}` becomes the cell `user.id` with the value `7`.
fn flatten(name: &str, value: Value, cells: &mut Vec<(Arc<str>, String)>) {
    match value {
        Value::Object(members) => {
            for (member_name, value) in members {
                match name {
                    // MongoDB wraps dates and ids: {"$date": …}.
                    _ if member_name.starts_with('$') => flatten(name, value, cells),
                    // Django's `dumpdata` nests a row's columns under `fields`.
                    "fields" => flatten(&member_name, value, cells),
                    "attributes" => flatten(&format!("attribute.{member_name}"), value, cells),
                    _ => flatten(&format!("{name}.{member_name}"), value, cells),
                }
            }
        }
        Value::String(text) => cells.push((name.into(), normalize_null(&text))),
        other => cells.push((name.into(), normalize_null(&other.to_string()))),
    }
}

impl<'de> Deserialize<'de> for JsonMembers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for JsonMembers {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `text`, and formats each row as its line number and its values or error.
    fn read_rows(text: &str) -> Result<Vec<String>, String> {
        let rows = Rows::open(text.as_bytes(), &|names| names.contains(&"token".to_owned()))?;
        let format_row = |row: Result<Row, RowError>| match row {
            Ok(Row { line, cells, .. }) => {
                let values: Vec<String> = cells.into_iter().map(|(_, value)| value).collect();
                format!("{line} {}", values.join("/"))
            }
            Err(RowError { line, reason }) => format!("{line} {reason}"),
        };
        rows.map(|row| row.map(format_row)).collect()
    }

    #[test]
    fn all_formats_yield_the_same_rows() {
        let first_row = r#"{"token":"t1","sub":{"$oid":"alice"},"exp":5}"#;
        let second_row = r#"{"token":"t2","sub":"bob","exp":null}"#;
        let multiline_row = first_row.replace(',', ",\n ");

        for (text, lines) in [
            (format!("{first_row}\n{second_row}\n"), [1, 2]),
            (format!("{first_row},\r\n\r\n{second_row}"), [1, 3]),
            (format!(" [{first_row},\n\n{second_row}]\n"), [1, 2]),
            (format!("[{first_row}]\n[{second_row}]"), [1, 2]),
            (format!("{multiline_row}\n{second_row}"), [1, 4]),
            ("token,sub,exp\nt1,alice,5\n,,\ntoken,sub,exp\nt2,bob,\n".into(), [2, 5]),
            ("token\tsub\texp\rt1\talice\t5\rt2\tbob\t\\N\r".into(), [2, 3]),
            ("Of 3\" May\r\n\r\ntoken;sub;exp\r\nt1;alice;5\r\nt2;\"bob\";NULL".into(), [4, 5]),
            (" token | sub | exp\n--+--+--\n t1 | alice | 5\n t2 | bob |\n(2 rows)".into(), [3, 4]),
        ] {
            let expected = [format!("{} t1/alice/5", lines[0]), format!("{} t2/bob/", lines[1])];
            assert_eq!(read_rows(&text).unwrap(), expected, "{text}");
        }

        assert_eq!(read_rows(" \n").unwrap(), [""; 0]);

        let quoted_rows = read_rows("token,b\n\"x, \"\"y\"\"\nz\", 2 \n3,\"4\"").unwrap();
        assert_eq!(quoted_rows, ["2 x, \"y\"\nz/2", "4 3/4"]);
    }

    #[test]
    fn invalid_line_is_reported_and_other_lines_are_read() {
        for (text, expected) in [
            ("{\"token\":\n{\"token\":\"t\"}", "1 it is not a valid JSON object: it is cut off"),
            ("{}}\n{\"token\":\"t\"}", "1 it is not a valid JSON object from column 3"),
            ("token\na,b\nt", "2 it has 2 cells, but the header has 1: is a quotation mark"),
            ("a,token\nb\n,t", "2 it has 1 cells, but the header has 2: is it cut off?"),
        ] {
            let rows = read_rows(text).unwrap();
            assert!(rows[0].starts_with(expected) && rows[1].ends_with('t'), "{rows:?}");
        }
    }

    #[test]
    fn unrecoverable_syntax_error_aborts_reading_the_whole_file() {
        for (text, message) in [
            ("t1\nt2\n", "needs a header"),
            ("[{},\n{}", "cut off in line 2"),
            ("[{},\n7]", "from line 2"),
            ("{\n\"a\":1}\n{\n\"a\"", "cut off in line 4"),
            ("token,subject\n\"t1,a\n", "line 2 is never closed"),
        ] {
            let error = read_rows(text).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
