//! Counts the outcomes of a file's rows, and prints the report.

use std::collections::BTreeMap;

use super::columns::Columns;
use super::dates::is_digits;
use super::entry::RowContent;
use super::names::{Field, plain};
use super::rows::Problem;
use super::transfer::TokenOutcome;
use super::values::LeftOut;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{Format, Json, Printout, escape, say, time};

/// The maximum number of row errors in table output.
const PRINTED_MAX: usize = 100;
/// The maximum number of row errors in JSON output.
const LISTED_MAX: usize = 100_000;
/// The number of rows that a dry run previews.
const SHOWN_MAX: usize = 5;
/// The maximum number of distinct error messages to count.
const REASONS_MAX: usize = 20;

/// The overall outcome of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    Imported,
    DryRun,
    /// `--all-or-nothing` has found an error.
    Stopped,
    /// The file was imported before.
    Already,
}

/// The counters and errors of one file's import.
#[derive(Default)]
pub struct ImportReport {
    rows: usize,
    /// Rows that the file shows as active.
    pub active: usize,
    /// Rows that would revoke a previously imported token.
    pub ending: usize,
    revoked: usize,
    pub imported: usize,
    there_before: usize,
    /// The subset of `existing` that has ended in the cluster.
    there_ended: usize,
    expired: usize,
    no_refresh_token: usize,
    repeated: usize,
    logged_out: usize,
    ended: usize,
    /// Active tokens that end sooner than in the file, because of the tenant's limit.
    pub shortened: usize,
    /// Whether an expiry in the file applies to a whole family.
    pub ends_successors: bool,
    pub wrong: usize,
    problems: Vec<Problem>,
    reasons: BTreeMap<String, usize>,
    first_rows: Vec<Printout>,
    /// Whether any active token has a non-numeric client, and whether any lacks an issue time.
    has_named_client: bool,
    lacks_times: bool,
    has_half_digests: bool,
}

impl ImportReport {
    /// Counts a parsed row.
    pub fn add_row(&mut self, line: usize, content: Result<&RowContent, String>) {
        self.rows += 1;
        self.ending += usize::from(matches!(content, Ok(RowContent::LeftOut(_, Some(_)))));
        if self.first_rows.len() < SHOWN_MAX {
            self.first_rows.push(show_row(line, content.as_ref().ok().copied()));
        }
        match content {
            Ok(RowContent::Active(entry)) => {
                self.active += 1;
                self.has_named_client |= !is_digits(entry.client.as_str());
                self.has_half_digests |= entry.has_half_digest;
                self.lacks_times |= entry.issued_at.is_none();
            }
            Ok(RowContent::LeftOut(LeftOut::Expired, _)) => self.expired += 1,
            Ok(RowContent::LeftOut(LeftOut::Revoked, _)) => self.revoked += 1,
            Ok(RowContent::LeftOut(LeftOut::NoRefreshToken, _)) => self.no_refresh_token += 1,
            Ok(RowContent::LeftOut(LeftOut::Repeated, _)) => self.repeated += 1,
            Err(why) => self.add_problem(line, why),
        }
    }

    /// Counts the outcome that the cluster returned for a token.
    pub fn add_outcome(&mut self, line: usize, outcome: TokenOutcome) {
        match outcome {
            TokenOutcome::Imported => self.imported += 1,
            TokenOutcome::There { has_ended } => {
                self.there_before += 1;
                self.there_ended += usize::from(has_ended);
            }
            TokenOutcome::Expired => self.expired += 1,
            TokenOutcome::LoggedOut => self.logged_out += 1,
            TokenOutcome::Ended => self.ended += 1,
            TokenOutcome::Refused(why) => self.add_problem(line, why),
        }
    }

    fn add_problem(&mut self, line: usize, why: String) {
        self.wrong += 1;
        if self.reasons.len() < REASONS_MAX || self.reasons.contains_key(&why) {
            *self.reasons.entry(why.clone()).or_default() += 1;
        }
        if self.problems.len() < LISTED_MAX {
            self.problems.push(Problem { line, why });
        }
    }

    /// Returns whether no row failed, and at least one token was imported, found or revoked.
    pub fn is_success(&self) -> bool {
        self.wrong == 0 && self.imported + self.there_before + self.ended > 0
    }

    /// Prints the report. Errors in single lines go to standard error first.
    pub fn print(
        mut self,
        extent: Extent,
        columns: &Columns,
        format: Format,
    ) -> anyhow::Result<Exit> {
        match extent {
            Extent::Stopped => self.imported = self.active,
            Extent::Already => self.there_before = self.active,
            Extent::Imported | Extent::DryRun => {}
        }
        self.problems.sort_by_key(|problem| problem.line);
        if format == Format::Table {
            for Problem { line, why } in self.problems.iter().take(PRINTED_MAX) {
                say(&escape::line(&format!("line {line}: {why}")));
            }
            if let Some(more @ 1..) = self.wrong.checked_sub(PRINTED_MAX) {
                say(&format!("… and {more} more: -o json lists up to {LISTED_MAX}"));
            }
        }
        let exit = if self.is_success() { Exit::Ok } else { Exit::Refused };
        let mut printout = self.printout(extent, columns);
        if extent == Extent::DryRun {
            let headings = ["LINE", "SUBJECT", "CLIENT", "ISSUED", "EXPIRES", "IN THE FILE"];
            let rows = Printout::under(headings).parts("first_rows", self.first_rows);
            if format == Format::Table && self.rows > 0 {
                format.print(&rows.clone().note(""))?;
            }
            printout = printout.and(rows.for_programs());
        }
        format.print(&printout)?;
        Ok(exit)
    }

    /// Returns the result code and the summary line.
    fn result(&self, extent: Extent) -> (&'static str, String) {
        let Self { rows, imported, wrong, .. } = self;
        let nothing = |why: &str| format!("Nothing was imported: {why}.");
        let failed = format!("{wrong} of {rows} rows are wrong");
        match extent {
            _ if *rows == 0 => ("EMPTY", nothing("the file has no rows")),
            Extent::Already => (
                "ALREADY",
                "This file was imported before: nothing has changed. --again imports it once more."
                    .to_owned(),
            ),
            Extent::Stopped => ("STOPPED", nothing(&failed)),
            Extent::DryRun => (
                "DRY_RUN",
                format!(
                    "Nothing has changed. {imported} of {rows} rows would be imported, and \
                     {wrong} are wrong."
                ),
            ),
            Extent::Imported if *wrong > 0 && *imported == 0 => ("FAILED", nothing(&failed)),
            Extent::Imported if *wrong > 0 => {
                ("INCOMPLETE", format!("The import is incomplete: {failed}. Their lines say why."))
            }
            Extent::Imported if !self.is_success() => {
                ("NONE_ACTIVE", nothing("the file contains no active refresh token"))
            }
            Extent::Imported if self.there_ended > 0 => (
                "IMPORTED",
                format!(
                    "{imported} of {rows} rows were imported. {} were there before and have ended \
                     in Jeton, so they stay ended.",
                    self.there_ended
                ),
            ),
            Extent::Imported => ("IMPORTED", format!("{imported} of {rows} rows were imported.")),
        }
    }

    fn printout(&self, extent: Extent, columns: &Columns) -> Printout {
        let is_dry = matches!(extent, Extent::DryRun | Extent::Stopped);
        let counts = [
            ("imported", if is_dry { "would be imported" } else { "imported" }, self.imported),
            ("there_before", "there before", self.there_before),
            ("expired", "expired", self.expired),
            ("revoked", "revoked or spent", self.revoked),
            ("logged_out", "logged out since", self.logged_out),
            ("no_refresh_token", "no refresh token", self.no_refresh_token),
            ("wrong", "wrong", self.wrong),
        ];
        let (result, mut last_line) = self.result(extent);
        if let ended @ 1.. = self.ended {
            let are = if is_dry { "would be" } else { "are now" };
            last_line += &format!(
                " {ended} imported tokens {are} revoked, since the file shows them as ended."
            );
        }
        let mut printout = Printout::result(result);
        for (name, label, count) in counts {
            let done = if name == "imported" && is_dry { 0 } else { count };
            printout = printout.row(label, count.to_string()).json(name, done);
        }
        let problem =
            |it: &Problem| Printout::default().json("line", it.line).json("reason", &*it.why);
        let meanings = columns.fields.iter().map(|(name, it)| (name.to_string(), it.to_string()));
        printout
            .notes(self.notes(is_dry, columns))
            .note(last_line)
            .json_if("would_import", is_dry.then_some(self.imported))
            .json("there_ended", self.there_ended)
            .json("ended", self.ended)
            .json("repeated", self.repeated)
            .json("shortened", self.shortened)
            .json("problems", self.problems.iter().map(problem).collect::<Json>())
            .json("columns", meanings.collect::<serde_json::Value>())
            .json("not_taken", columns.unused.iter().cloned().collect::<Vec<_>>())
    }

    fn notes(&self, is_dry: bool, columns: &Columns) -> Vec<String> {
        let mut notes = Vec::new();
        let mut note = |is_due: bool, text: String| notes.extend(is_due.then_some(text));
        let read = columns.fields.iter().map(|(name, field)| format!("{name} as {field}"));
        note(is_dry && self.rows > 0, format!("Columns: {}.", read.collect::<Vec<_>>().join(", ")));
        let unused = columns.unused.iter().cloned().collect::<Vec<_>>().join(", ");
        note(!unused.is_empty(), format!("Columns that are not read: {unused}."));
        for (why, count) in &self.reasons {
            note(*count > 1, format!("{count} rows are wrong alike: {why}"));
        }
        note(self.repeated > 0, format!("{} rows repeat the token of another row.", self.repeated));
        note(
            self.has_half_digests,
            "The digests have 16 bytes, and are read as the first half of a SHA-256. If they are \
             MD5, none of these tokens works: try one with jeton token validate."
                .to_owned(),
        );
        note(
            self.ends_successors && self.imported > 0,
            "Each token's expiry also ends its successors. If a refresh starts a new lifetime, \
             import with --idle."
                .to_owned(),
        );
        let shortened = &self.shortened;
        note(
            *shortened > 0,
            format!(
                "{shortened} expire earlier than in the file: at the tenant's maximum lifetime."
            ),
        );
        for (name, _) in columns.fields.iter().filter(|(_, field)| **field == Field::ExpiresAt) {
            note(
                columns.has_access_tokens && !plain(name).starts_with("refresh"),
                format!(
                    "\"{name}\" ends the refresh tokens. If it is the expiry of the access tokens, \
                     add --ignore {name}."
                ),
            );
        }
        note(
            self.logged_out > 0 && self.lacks_times,
            "Tokens without a time of issue count as older than every logout and restore. If all \
             of them are really newer, --issued-at gives them a time."
                .to_owned(),
        );
        for (name, _) in columns.fields.iter().filter(|(_, field)| **field == Field::Client) {
            let name = plain(name);
            let is_number = name == "applicationid" && !self.has_named_client;
            note(
                self.active > 0 && (is_number || name == "registeredclientid"),
                "The clients are ids of rows in the old database. If your server presents \
                 client_id, export that: docs/reference/import.md has the query."
                    .to_owned(),
            );
        }
        notes
    }
}

/// Formats a row for the dry-run preview. Never includes the token.
fn show_row(line: usize, content: Option<&RowContent>) -> Printout {
    let (state, entry) = match content {
        Some(RowContent::Active(entry)) => ("active", Some(entry)),
        Some(RowContent::LeftOut(LeftOut::Expired, _)) => ("expired", None),
        Some(RowContent::LeftOut(LeftOut::Revoked, _)) => ("revoked or spent", None),
        Some(RowContent::LeftOut(LeftOut::NoRefreshToken, _)) => ("no refresh token", None),
        Some(RowContent::LeftOut(LeftOut::Repeated, _)) => ("repeated", None),
        None => ("wrong", None),
    };
    let facts = [
        ("subject", entry.map(|it| it.subject.to_string())),
        ("client", entry.map(|it| it.client.to_string())),
        ("issued_at", entry.and_then(|it| it.issued_at).map(|at| time::show(at.0))),
        ("expires_at", entry.and_then(|it| it.expires_at).map(|at| time::show(at.0))),
        ("state", Some(state.to_owned())),
    ];
    let cells = facts.clone().map(|(_, text)| text.unwrap_or_else(|| "–".to_owned()));
    let row = Printout::default().cells([line.to_string()].into_iter().chain(cells));
    facts.into_iter().fold(row.json("line", line), |row, (name, text)| row.json(name, text))
}
