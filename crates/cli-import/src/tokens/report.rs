//! Counts the outcomes of a file's rows, and prints the report.

use std::collections::BTreeMap;

use super::columns::Columns;
use super::dates::is_digits;
use super::entry::RowContent;
use super::names::{Field, normalize};
use super::row::RowError;
use super::transfer::TokenOutcome;
use super::values::SkipReason;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, Json, OutputFormat, escape, print_stderr, time};

/// The maximum number of row errors in table output.
const TABLE_ERRORS_MAX: usize = 100;
/// The maximum number of row errors in JSON output.
const JSON_ERRORS_MAX: usize = 100_000;
/// The number of rows that a dry run previews.
const PREVIEW_ROWS: usize = 5;
/// The maximum number of distinct error messages to count.
const REASONS_MAX: usize = 20;

/// The overall outcome of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportOutcome {
    Imported,
    DryRun,
    /// Nothing was imported, because `--all-or-nothing` is set and a row has an error.
    Stopped,
    /// The file was imported before.
    AlreadyImported,
}

/// The counters and errors of one file's import.
#[derive(Default)]
pub struct ImportReport {
    rows: usize,
    /// Rows that the file shows as active.
    pub active: usize,
    /// The number of rows that the file marks as revoked or expired. If an earlier import stored
    /// the token of such a row, this import must revoke it.
    pub revocation_candidates: usize,
    /// The number of rows that were skipped because the file shows their token as revoked or used.
    revoked_count: usize,
    pub imported: usize,
    already_imported_count: usize,
    /// The number of tokens in `already_imported_count` whose families are revoked or expired.
    already_imported_inactive_count: usize,
    expired_count: usize,
    no_refresh_token: usize,
    duplicate_count: usize,
    /// The number of tokens that were skipped because a later revocation in the cluster covers
    /// them.
    logged_out: usize,
    /// The number of previously imported tokens that this import has revoked.
    newly_revoked: usize,
    /// The number of active tokens that will expire earlier than the file states, because of the
    /// tenant's maximum family lifetime.
    pub shortened: usize,
    /// Whether a token's expiry in the file becomes the expiry of its whole family, which happens
    /// without `--idle`.
    pub expiry_limits_family: bool,
    /// The number of rows with an error, including those that the cluster refused.
    pub invalid: usize,
    row_errors: Vec<RowError>,
    counts_by_reason: BTreeMap<String, usize>,
    preview_rows: Vec<CliOutput>,
    /// Whether any active token has a client id that is not just a number.
    has_named_client: bool,
    /// Whether any active token has no issue time.
    lacks_issue_times: bool,
    has_half_digests: bool,
}

impl ImportReport {
    /// Counts a parsed row.
    pub fn add_row(&mut self, line: usize, content: Result<&RowContent, String>) {
        self.rows += 1;
        if matches!(content, Ok(RowContent::Skipped(_, Some(_)))) {
            self.revocation_candidates += 1;
        }
        if self.preview_rows.len() < PREVIEW_ROWS {
            self.preview_rows.push(preview_row(line, content.as_ref().ok().copied()));
        }

        match content {
            Ok(RowContent::Active(entry)) => {
                self.active += 1;
                self.has_named_client |= !is_digits(entry.client.as_str());
                self.has_half_digests |= entry.has_half_digest;
                self.lacks_issue_times |= entry.issued_at.is_none();
            }
            Ok(RowContent::Skipped(SkipReason::Expired, _)) => self.expired_count += 1,
            Ok(RowContent::Skipped(SkipReason::Revoked, _)) => self.revoked_count += 1,
            Ok(RowContent::Skipped(SkipReason::NoRefreshToken, _)) => self.no_refresh_token += 1,
            Ok(RowContent::Skipped(SkipReason::Repeated, _)) => self.duplicate_count += 1,
            Err(reason) => self.add_row_error(line, reason),
        }
    }

    /// Counts the outcome that the cluster returned for a token.
    pub fn add_outcome(&mut self, line: usize, outcome: TokenOutcome) {
        match outcome {
            TokenOutcome::Imported => self.imported += 1,
            TokenOutcome::AlreadyImported { has_ended } => {
                self.already_imported_count += 1;
                self.already_imported_inactive_count += usize::from(has_ended);
            }
            TokenOutcome::Expired => self.expired_count += 1,
            TokenOutcome::LoggedOut => self.logged_out += 1,
            TokenOutcome::NewlyRevoked => self.newly_revoked += 1,
            TokenOutcome::Refused(reason) => self.add_row_error(line, reason),
        }
    }

    fn add_row_error(&mut self, line: usize, reason: String) {
        self.invalid += 1;
        if self.counts_by_reason.len() < REASONS_MAX || self.counts_by_reason.contains_key(&reason)
        {
            *self.counts_by_reason.entry(reason.clone()).or_default() += 1;
        }
        if self.row_errors.len() < JSON_ERRORS_MAX {
            self.row_errors.push(RowError { line, reason });
        }
    }

    /// Returns whether no row failed, and at least one token was imported, already existed, or was
    /// revoked.
    pub fn is_success(&self) -> bool {
        self.invalid == 0 && self.imported + self.already_imported_count + self.newly_revoked > 0
    }

    /// Prints the errors of individual rows to standard error, and then the report. Returns the
    /// exit code.
    pub fn print(
        mut self,
        outcome: ImportOutcome,
        columns: &Columns,
        warning: Option<String>,
        format: OutputFormat,
    ) -> anyhow::Result<Exit> {
        // If the import sent no tokens to the cluster, report the number of active rows in the file
        // instead.
        match outcome {
            ImportOutcome::Stopped => self.imported = self.active,
            ImportOutcome::AlreadyImported => self.already_imported_count = self.active,
            ImportOutcome::Imported | ImportOutcome::DryRun => {}
        }

        self.row_errors.sort_by_key(|problem| problem.line);
        if format == OutputFormat::Table {
            for RowError { line, reason } in self.row_errors.iter().take(TABLE_ERRORS_MAX) {
                print_stderr(&escape::line(&format!("line {line}: {reason}")));
            }
            if self.invalid > TABLE_ERRORS_MAX {
                let more = self.invalid - TABLE_ERRORS_MAX;
                print_stderr(&format!("… and {more} more: -o json lists up to {JSON_ERRORS_MAX}"));
            }
        }

        let exit = if self.is_success() { Exit::Ok } else { Exit::Refused };
        let mut output = self.output(outcome, columns, warning);
        if outcome == ImportOutcome::DryRun {
            let headings = ["LINE", "SUBJECT", "CLIENT", "ISSUED", "EXPIRES", "IN THE FILE"];
            let rows = CliOutput::with_headings(headings).parts("first_rows", self.preview_rows);
            if format == OutputFormat::Table && self.rows > 0 {
                format.print(&rows.clone().note(""))?;
            }
            output = output.and(rows.json_only());
        }

        format.print(&output)?;
        Ok(exit)
    }

    /// Returns the result code and the summary line.
    fn summarize(&self, outcome: ImportOutcome) -> (&'static str, String) {
        let Self { rows, imported, invalid, .. } = self;
        let nothing_imported = |reason: &str| format!("Nothing was imported: {reason}.");
        let failure_summary = format!("{invalid} of {rows} rows are wrong");

        match outcome {
            _ if *rows == 0 => ("EMPTY", nothing_imported("the file has no rows")),
            ImportOutcome::AlreadyImported => (
                "ALREADY",
                "This file was imported before: nothing has changed. --again imports it once more."
                    .to_owned(),
            ),
            ImportOutcome::Stopped => ("STOPPED", nothing_imported(&failure_summary)),
            ImportOutcome::DryRun => (
                "DRY_RUN",
                format!(
                    "Nothing has changed. {imported} of {rows} rows would be imported, and \
                     {invalid} are wrong."
                ),
            ),
            ImportOutcome::Imported if *invalid > 0 && *imported == 0 => {
                if self.already_imported_count > 0 {
                    ("FAILED", format!("Nothing new was imported: {failure_summary}."))
                } else {
                    ("FAILED", nothing_imported(&failure_summary))
                }
            }
            ImportOutcome::Imported if *invalid > 0 => (
                "INCOMPLETE",
                format!("The import is incomplete: {failure_summary}. Their lines say why."),
            ),
            ImportOutcome::Imported if !self.is_success() => {
                ("NONE_ACTIVE", nothing_imported("the file contains no active refresh token"))
            }
            ImportOutcome::Imported if self.already_imported_inactive_count > 0 => (
                "IMPORTED",
                format!(
                    "{imported} of {rows} rows were imported. {} were there before and have ended \
                     in Jeton, so they stay ended.",
                    self.already_imported_inactive_count
                ),
            ),
            ImportOutcome::Imported => {
                ("IMPORTED", format!("{imported} of {rows} rows were imported."))
            }
        }
    }

    fn output(
        &self,
        outcome: ImportOutcome,
        columns: &Columns,
        warning: Option<String>,
    ) -> CliOutput {
        let is_dry_run = matches!(outcome, ImportOutcome::DryRun | ImportOutcome::Stopped);
        // Each entry is a JSON name, a table label and a count.
        let counts = [
            ("imported", if is_dry_run { "would be imported" } else { "imported" }, self.imported),
            ("there_before", "there before", self.already_imported_count),
            ("expired", "expired", self.expired_count),
            ("revoked", "revoked or spent", self.revoked_count),
            ("logged_out", "logged out since", self.logged_out),
            ("no_refresh_token", "no refresh token", self.no_refresh_token),
            ("wrong", "wrong", self.invalid),
        ];

        let (result, mut last_line) = self.summarize(outcome);
        let revoked = self.newly_revoked;
        if revoked > 0 {
            let verb = if is_dry_run { "would be" } else { "are now" };
            last_line += &format!(
                " {revoked} imported tokens {verb} revoked, since the file shows them as ended."
            );
        }

        let mut output = CliOutput::result(result);
        for (name, label, count) in counts {
            // JSON reports the count of a dry run as `would_import` instead.
            let json_count = if name == "imported" && is_dry_run { 0 } else { count };
            output = output.row(label, count.to_string()).json(name, json_count);
        }

        let format_row_error = |error: &RowError| {
            CliOutput::default().json("line", error.line).json("reason", &*error.reason)
        };
        let meanings =
            columns.fields.iter().map(|(name, field)| (name.to_string(), field.to_string()));
        output
            .notes(self.notes(is_dry_run, columns))
            .notes(warning.clone())
            .note(last_line)
            .json_if("warning", warning)
            .json_if("would_import", is_dry_run.then_some(self.imported))
            .json("there_ended", self.already_imported_inactive_count)
            .json("ended", self.newly_revoked)
            .json("repeated", self.duplicate_count)
            .json("shortened", self.shortened)
            .json("problems", self.row_errors.iter().map(format_row_error).collect::<Json>())
            .json("columns", meanings.collect::<serde_json::Value>())
            .json("not_taken", columns.unused.iter().cloned().collect::<Vec<_>>())
    }

    fn notes(&self, is_dry_run: bool, columns: &Columns) -> Vec<String> {
        let mut notes = Vec::new();
        let mut add_note_if = |applies: bool, text: String| {
            if applies {
                notes.push(text);
            }
        };

        let mappings = columns.fields.iter().map(|(name, field)| format!("{name} as {field}"));
        add_note_if(
            is_dry_run && self.rows > 0,
            format!("Columns: {}.", mappings.collect::<Vec<_>>().join(", ")),
        );
        let unused_columns = columns.unused.iter().cloned().collect::<Vec<_>>().join(", ");
        add_note_if(
            !unused_columns.is_empty(),
            format!("Columns that are not read: {unused_columns}."),
        );

        for (reason, count) in &self.counts_by_reason {
            add_note_if(*count > 1, format!("{count} rows have the same error: {reason}"));
        }
        add_note_if(
            self.duplicate_count > 0,
            format!("{} rows repeat the token of another row.", self.duplicate_count),
        );

        add_note_if(
            self.has_half_digests,
            "The digests have 16 bytes, and are read as the first half of a SHA-256. If they are \
             MD5, none of these tokens works: try one with jeton token validate."
                .to_owned(),
        );
        add_note_if(
            self.expiry_limits_family && self.imported > 0,
            "Each token's expiry also ends its successors. If a refresh starts a new lifetime, \
             import with --idle."
                .to_owned(),
        );

        let shortened = &self.shortened;
        add_note_if(
            *shortened > 0,
            format!(
                "{shortened} expire earlier than in the file: at the tenant's maximum lifetime."
            ),
        );

        for (name, _) in columns.fields.iter().filter(|(_, field)| **field == Field::ExpiresAt) {
            add_note_if(
                columns.has_access_tokens && !normalize(name).starts_with("refresh"),
                format!(
                    "\"{name}\" ends the refresh tokens. If it is the expiry of the access tokens, \
                     add --ignore {name}."
                ),
            );
        }

        add_note_if(
            self.logged_out > 0 && self.lacks_issue_times,
            "Tokens without a time of issue count as older than every logout and restore. If all \
             of them are really newer, --issued-at gives them a time."
                .to_owned(),
        );

        for (name, _) in columns.fields.iter().filter(|(_, field)| **field == Field::Client) {
            let name = normalize(name);
            // These columns are usually foreign keys, and not OAuth client ids.
            let has_numeric_client_ids = name == "applicationid" && !self.has_named_client;
            add_note_if(
                self.active > 0 && (has_numeric_client_ids || name == "registeredclientid"),
                "The clients are ids of rows in the old database. If your server presents \
                 client_id, export that: docs/reference/import.md has the query."
                    .to_owned(),
            );
        }

        notes
    }
}

/// Formats a row for the dry-run preview. Never includes the token.
fn preview_row(line: usize, content: Option<&RowContent>) -> CliOutput {
    let (state, entry) = match content {
        Some(RowContent::Active(entry)) => ("active", Some(entry)),
        Some(RowContent::Skipped(SkipReason::Expired, _)) => ("expired", None),
        Some(RowContent::Skipped(SkipReason::Revoked, _)) => ("revoked or spent", None),
        Some(RowContent::Skipped(SkipReason::NoRefreshToken, _)) => ("no refresh token", None),
        Some(RowContent::Skipped(SkipReason::Repeated, _)) => ("repeated", None),
        None => ("wrong", None),
    };

    let fields = [
        ("subject", entry.map(|entry| entry.subject.to_string())),
        ("client", entry.map(|entry| entry.client.to_string())),
        (
            "issued_at",
            entry.and_then(|entry| entry.issued_at).map(|timestamp| time::format(timestamp.0)),
        ),
        (
            "expires_at",
            entry.and_then(|entry| entry.expires_at).map(|timestamp| time::format(timestamp.0)),
        ),
        ("state", Some(state.to_owned())),
    ];

    let cells = fields.clone().map(|(_, text)| text.unwrap_or_else(|| "–".to_owned()));
    let row = CliOutput::default().cells([line.to_string()].into_iter().chain(cells));
    fields.into_iter().fold(row.json("line", line), |row, (name, text)| row.json(name, text))
}
