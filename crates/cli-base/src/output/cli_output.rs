//! The result of a command, which renders as either JSON or a table.

use std::borrow::Cow;

use jeton_core::ids::Position;
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::output::terminal::TerminalCapabilities;
use crate::output::{duration, escape, table, time};

/// The result of a command, in two forms: as the members of a JSON object, and as the rows of a
/// table.
///
/// The builder methods fill one form or both: [`Self::json`] adds only to the JSON, [`Self::row`]
/// only to the table, and [`Self::field`] to both. For example, `.field("key_id", 7)` prints as
/// `{"key_id":7}`, or as a row with the label `key id` and the value `7`.
///
/// The type doesn't implement `Debug`, because it may contain a token that must not be printed by
/// accident.
#[derive(Clone, Default)]
pub struct CliOutput {
    json_members: Vec<(&'static str, Json)>,
    headings: Vec<&'static str>,
    /// The table's rows. The first cell of each row is its label.
    rows: Vec<Vec<String>>,
    /// Pairs of a heading or label and its explanation, printed below the table.
    legend: &'static [(&'static str, &'static str)],
    notes: Vec<String>,
    /// Pairs of a row's label and the text to show as its value when the output is a terminal.
    terminal_overrides: Vec<(&'static str, String)>,
}

/// A JSON value. Objects keep the order of their members.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub enum Json {
    Value(Value),
    Object(CliOutput),
    Array(Vec<CliOutput>),
}

impl<T: Into<Value>> From<T> for Json {
    fn from(value: T) -> Self {
        Self::Value(value.into())
    }
}

impl From<CliOutput> for Json {
    fn from(output: CliOutput) -> Self {
        Self::Object(output)
    }
}

impl FromIterator<CliOutput> for Json {
    fn from_iter<I: IntoIterator<Item = CliOutput>>(items: I) -> Self {
        Self::Array(items.into_iter().collect())
    }
}

/// Formats a value for a cell. Null and empty arrays become a dash.
fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => "–".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(values) if values.is_empty() => cell_text(&Value::Null),
        Value::Array(values) => values.iter().map(cell_text).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}

impl CliOutput {
    /// Creates an output with a one-word `result` field.
    pub fn result(result: &'static str) -> Self {
        Self::default().field("result", result)
    }

    /// Shows `text` in the row labelled `label` when the output is a terminal, adding the row if
    /// necessary. Piped output is unchanged.
    pub fn at_terminal(mut self, label: &'static str, text: &str) -> Self {
        self.terminal_overrides.push((label, escape::line(text).into_owned()));
        self
    }

    /// Creates an empty table with these column headings.
    pub fn with_headings<const N: usize>(headings: [&'static str; N]) -> Self {
        Self { headings: headings.to_vec(), ..Self::default() }
    }

    /// Creates a table with one row per item. Each cell shows one field of its item: the field
    /// whose label starts with the heading of the cell's column. Headings must be upper case:
    /// `EXPIRES` selects the field labelled `expires at`. In JSON, the items form the array `name`.
    pub fn listing<const N: usize>(
        name: &'static str,
        headings: [&'static str; N],
        items: impl IntoIterator<Item = Self>,
    ) -> Self {
        let items: Vec<Self> = items.into_iter().collect();
        let mut listing = Self::with_headings(headings);
        for output in &items {
            listing = listing.cells(headings.map(|heading| {
                // Each field of an item is a row of two cells: `[label, value]`.
                let mut fields = output.rows.iter();
                let field = fields.find(|field| field[0].to_uppercase().starts_with(heading));
                field.map(|field| field[1].clone()).unwrap_or_default()
            }));
        }
        listing.json(name, Json::Array(items))
    }

    /// Adds a field whose table label is its JSON name, with spaces for underscores.
    pub fn field(self, name: &'static str, value: impl Into<Value>) -> Self {
        self.labelled(name, &name.replace('_', " "), value)
    }

    /// Adds a field with a custom table label.
    pub fn labelled(self, name: &'static str, label: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        self.row(label, cell_text(&value)).json(name, value)
    }

    /// Adds a field if `value` is `Some`.
    pub fn field_if(self, name: &'static str, value: Option<impl Into<Value>>) -> Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    /// Adds a timestamp: Unix milliseconds in JSON, a date and time in the table.
    pub fn time(self, name: &'static str, label: &str, unix_ms: impl Into<Option<u64>>) -> Self {
        let unix_ms = unix_ms.into();
        self.json(name, unix_ms).row(label, or_dash(unix_ms.map(time::format)))
    }

    /// Adds a duration: milliseconds in JSON, and a text such as `90s` or `2h` in the table.
    pub fn duration(self, name: &'static str, label: &str, ms: impl Into<Option<u64>>) -> Self {
        let ms = ms.into();
        self.json(name, ms).row(label, or_dash(ms.map(duration::format)))
    }

    /// Adds a member to the JSON output. It doesn't appear in the table.
    pub fn json(mut self, name: &'static str, value: impl Into<Json>) -> Self {
        self.json_members.push((name, value.into()));
        self
    }

    /// Adds a JSON-only member if `value` is `Some`.
    pub fn json_if(mut self, name: &'static str, value: Option<impl Into<Json>>) -> Self {
        self.json_members.extend(value.map(|value| (name, value.into())));
        self
    }

    /// Adds a row to the table. It doesn't appear in the JSON output.
    pub fn row(self, label: &str, text: impl Into<String>) -> Self {
        self.rows([(label, text.into())])
    }

    /// Adds several table-only rows.
    pub fn rows<T: Into<String>>(self, rows: impl IntoIterator<Item = (T, String)>) -> Self {
        rows.into_iter().fold(self, |output, (label, text)| output.cells([label.into(), text]))
    }

    /// Adds a table-only row with any number of cells.
    pub fn cells(mut self, cells: impl IntoIterator<Item = String>) -> Self {
        let escape_cell = |cell: String| escape::line(&cell).into_owned();
        self.rows.push(cells.into_iter().map(escape_cell).collect());
        self
    }

    /// Adds a note below the table. A leading newline inserts a blank line above the note.
    pub fn note(mut self, note: impl Into<String>) -> Self {
        let note = note.into();
        let (prefix, note) = match note.strip_prefix('\n') {
            Some(note) => ("\n", note),
            None => ("", note.as_str()),
        };
        self.notes.push(format!("{prefix}{}", escape::line(note)));
        self
    }

    /// Sets the legend, which explains headings and labels below the table. The legend is printed
    /// only at a terminal, and omits headings and labels that aren't visible.
    pub fn legend(self, legend: &'static [(&'static str, &'static str)]) -> Self {
        Self { legend, ..self }
    }

    /// Adds several notes below the table.
    pub fn notes<T: Into<String>>(self, notes: impl IntoIterator<Item = T>) -> Self {
        notes.into_iter().fold(self, Self::note)
    }

    /// Adds the pagination fields: the token of the next page, if any, and the log position at
    /// which this page was read.
    pub fn next_page(self, next: Option<String>, position: Position) -> Self {
        self.notes(next.as_ref().map(|next| format!("There are more: --page {next}")))
            .json("next_page", next)
            .json("position", position.to_string())
    }

    /// Adds a nested JSON object, and appends its rows to the table.
    pub fn part(mut self, name: &'static str, part: impl Into<Option<Self>>) -> Self {
        let nested_json = match part.into() {
            Some(part) => Json::Object(self.take_rows(part)),
            None => Json::Value(Value::Null),
        };
        self.json(name, nested_json)
    }

    /// Adds a JSON array of objects, and appends their rows to the table.
    pub fn parts(mut self, name: &'static str, parts: impl IntoIterator<Item = Self>) -> Self {
        let nested_objects = parts.into_iter().map(|part| self.take_rows(part)).collect();
        self.json(name, Json::Array(nested_objects))
    }

    /// Moves the table content of `other` (rows, terminal-only values and notes) into this
    /// output. Returns `other`, which still has its JSON members.
    fn take_rows(&mut self, mut other: Self) -> Self {
        self.rows.append(&mut other.rows);
        self.terminal_overrides.append(&mut other.terminal_overrides);
        self.notes.append(&mut other.notes);
        other
    }

    /// Appends the JSON members, rows and notes of `other`. Adopts its legend if this output has
    /// none.
    pub fn and(mut self, other: Self) -> Self {
        let remainder = self.take_rows(other);
        self.json_members.extend(remainder.json_members);
        if self.legend.is_empty() {
            self.legend = remainder.legend;
        }
        self
    }

    /// Removes everything that would appear in the table, and keeps only the JSON members.
    pub fn json_only(self) -> Self {
        Self { json_members: self.json_members, ..Self::default() }
    }

    /// Moves the rows with these labels to the top, in this order. JSON order is unchanged.
    pub fn ordered<const N: usize>(mut self, labels: [&str; N]) -> Self {
        let label_position = |row: &Vec<String>| labels.iter().position(|label| *label == row[0]);
        self.rows.sort_by_key(|row| label_position(row).unwrap_or(N));
        self
    }

    /// Renders the table, the notes and the legend. Cells and notes were escaped when they were
    /// added, so they contain no terminal control sequences.
    pub fn render(&self, screen: TerminalCapabilities) -> String {
        let is_terminal = screen.columns.is_some();
        let shows_empty_hint = is_terminal && !self.headings.is_empty() && self.rows.is_empty();

        let mut rows = Cow::Borrowed(&self.rows);
        if is_terminal {
            for (label, text) in &self.terminal_overrides {
                match rows.iter().position(|row| row[0] == *label) {
                    Some(index) => rows.to_mut()[index][1].clone_from(text),
                    None => rows.to_mut().push(vec![(*label).to_owned(), text.clone()]),
                }
            }
        }

        let table = if shows_empty_hint {
            "There are none.\n".to_owned()
        } else {
            table::render(&self.headings, &rows, screen)
        };

        let legend = if is_terminal { self.legend_for(&table) } else { None };

        let mut text = table;
        for note in self.notes.iter().chain(&legend) {
            text.push_str(&screen.fit(note));
            text.push('\n');
        }
        text
    }

    /// Renders the legend entries whose word appears in the heading line of `table`, or anywhere in
    /// a table without headings. Returns `None` if there are no such entries.
    fn legend_for(&self, table: &str) -> Option<String> {
        let labels =
            if self.headings.is_empty() { table } else { table.lines().next().unwrap_or_default() };
        let mut legend = String::new();
        for &(word, meaning) in self.legend {
            if labels.contains(word) {
                legend += &format!("\n{word} {meaning}.");
            }
        }
        if legend.is_empty() { None } else { Some(legend) }
    }
}

impl Serialize for CliOutput {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.json_members.iter().map(|(name, value)| (name, value)))
    }
}

/// Formats an optional value for a cell.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "–".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_without_trailing_spaces() {
        let table = CliOutput::with_headings(["NODE", "ROLE"])
            .row("1", "leader")
            .row("200000", String::new())
            .note("2 nodes");
        assert_eq!(
            table.render(TerminalCapabilities::default()),
            "NODE    ROLE\n1       leader\n200000\n2 nodes\n"
        );
    }

    #[test]
    fn fields_render_as_label_and_value_rows_without_a_heading_line() {
        let table = CliOutput::default().field("family", "ab").field("head", 3);
        assert_eq!(table.render(TerminalCapabilities::default()), "family  ab\nhead    3\n");
    }

    #[test]
    fn terminal_only_text_does_not_appear_in_piped_output() {
        let terminal_only_output = CliOutput::default().at_terminal("user", "a\nb");
        let output = CliOutput::result("UNKNOWN")
            .at_terminal("result", "NOT FOUND")
            .and(terminal_only_output);
        let terminal =
            TerminalCapabilities { columns: Some(80), ..TerminalCapabilities::default() };

        assert_eq!(output.render(terminal), "result  NOT FOUND\nuser    a\\nb\n");
        assert_eq!(output.render(TerminalCapabilities::default()), "result  UNKNOWN\n");
    }

    #[test]
    fn cells_and_notes_are_escaped() {
        let table = CliOutput::default()
            .field("agent", "x\u{1b}[31m\nstate  DEAD")
            .note("\nDead: a\u{202e}b\n.");
        assert_eq!(
            table.render(TerminalCapabilities::default()),
            "agent  x\\u{1b}[31m\\nstate  DEAD\n\nDead: a\\u{202e}b\\n.\n"
        );
    }

    #[test]
    fn positions_are_strings_in_json() {
        let page = CliOutput::default().next_page(None, Position(u64::MAX));
        let json = serde_json::to_string(&page).unwrap();
        assert_eq!(json, r#"{"next_page":null,"position":"18446744073709551615"}"#);
    }
}
