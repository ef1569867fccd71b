//! `jeton token import`: imports refresh tokens from another store, so that their holders can go on
//! using them.
//!
//! Each token becomes a family of opaque tokens. The family's id is derived from the token, so a
//! repeated import finds the existing family. After a file was imported completely, the tenant
//! stores the file's digest. Importing it again then changes nothing, even if some of its families
//! were revoked and deleted meanwhile.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use jeton_client::{Consistency, Error, KeyDigest, NewRecord, Refusal, Tenant, TenantId, digest};

mod csv;
mod entry;
mod rows;

use crate::input::flags::Connection;
use crate::input::{connect, secret_args};
use crate::output::exit::{Exit, Usage};
use crate::output::refusal::reason;
use crate::output::{Format, Json, Printout, duration, escape, say};
use crate::runtime::parallel;
use entry::{Defaults, Entry, RowResult};
use rows::{Problem, Rows};

/// The kind of records that store the digests of imported files.
const TAKEN: &str = "jeton.import";
/// How many wrong lines are printed one by one.
const PRINTED_MAX: usize = 100;
/// The least time limit for a token, since many others are being sent.
const PATIENCE: Duration = Duration::from_secs(60);

const EXAMPLES: &str = "\
Examples:
  jeton token import tokens.jsonl --dry-run
  jeton token import tokens.csv --client web
  psql -c \"copy (select …) to stdout csv header\" | jeton token import -

JSON Lines, a JSON array, or CSV with a header. Required, by any of their usual names:
  token or digest     the token's text; or its SHA-256, whole or the first 16 bytes
  subject, client     the user and the OAuth client; --client if all have the same one
Optional:
  expires_at          Unix seconds, milliseconds, or RFC 3339; without it: the tenant's maximum
  issued_at           with --lifetime, instead
  device, attribute.NAME

Invalid lines are reported, and the others imported. You can import a file again: existing families
stay as they are.";

/// The arguments of `jeton token import`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ImportArgs {
    /// The file with the tokens; - is standard input.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The OAuth client for tokens that name none.
    #[arg(long, value_name = "ID")]
    pub client: Option<String>,
    /// The lifetime of tokens with an issue time but no expiry.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub lifetime: Option<Duration>,
    /// Treat times without a time zone as UTC.
    #[arg(long)]
    pub utc: bool,
    /// Import nothing, and print what would be imported.
    #[arg(long)]
    pub dry_run: bool,
    /// Import nothing if any line has an error.
    #[arg(long)]
    pub all_or_nothing: bool,
    /// Import the file even if it was imported completely before, for example after a restore.
    #[arg(long)]
    pub again: bool,
}

/// The result for one token.
enum ImportResult {
    Imported,
    There,
    Refused(Problem),
}

/// Runs the command.
pub async fn run(
    args: &ImportArgs,
    connection: &Connection,
    tenant: &str,
    format: Format,
) -> anyhow::Result<Exit> {
    let name = args.file.to_string_lossy();
    let text = secret_args::file(&name)?;
    let file = Rows::read(&text).map_err(|why| Usage::error(format!("{name}: {why}")))?;
    let key = key_of(args, &text);
    drop(text);

    let (client, timeout) = (connect::client(connection).await?, connection.timeout);
    let (admin, tenant) = (client.admin(), client.tenant(tenant)?);
    let settings = admin.get_tenant(tenant.id().as_str(), timeout).await?.settings;
    let defaults = Defaults {
        client: args.client.clone(),
        lifetime: args.lifetime,
        utc: args.utc,
        tenant: TenantId::clone(tenant.id()),
        now: admin.status(timeout).await?.clock,
        lifetime_max: Duration::from_millis(settings.family_lifetime_max.0),
    };
    let mut report = ImportReport::default();
    let entries = report.keep_valid_rows(file, &defaults);
    if !args.again && was_imported(&tenant, key, timeout).await? {
        report.there_before = entries.len();
        let again = "This file was imported before: nothing has changed. --again imports it once \
                     more.";
        format.print(&report.printout("ALREADY", Some(again)))?;
        return Ok(Exit::Ok);
    }
    let stop = args.all_or_nothing && !report.problems.is_empty();
    if args.dry_run || stop {
        let result = if stop { "STOPPED" } else { "DRY_RUN" };
        report.would_import = Some(entries.len());
        return report.print(result, format);
    }
    report.import(&tenant, entries, timeout.max(PATIENCE)).await?;
    if report.problems.is_empty() {
        let taken = NewRecord::new(TAKEN, key).value(format!("{} tokens", report.imported));
        tenant.put_record(taken, timeout).await?;
    }
    report.print("IMPORTED", format)
}

/// Returns the key for a file and the options that affect how it is read.
fn key_of(args: &ImportArgs, text: &str) -> KeyDigest {
    let ImportArgs { client, lifetime, utc, .. } = args;
    digest(format!("{client:?} {lifetime:?} {utc} {text}"))
}

async fn was_imported(tenant: &Tenant, key: KeyDigest, timeout: Duration) -> anyhow::Result<bool> {
    match tenant.get_record(TAKEN, key, Consistency::Linearizable, timeout).await {
        Ok(_) => Ok(true),
        Err(Error::Refused(Refusal::NotFound)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn take(tenant: &Tenant, entry: &Entry, timeout: Duration) -> anyhow::Result<ImportResult> {
    let line = entry.line;
    let refused = |why: String| Ok(ImportResult::Refused(Problem { line, why }));
    match tenant.import_opaque_family(entry.family.clone(), entry.digest, timeout).await {
        Ok(_) => Ok(ImportResult::Imported),
        Err(Error::Refused(Refusal::AlreadyExists | Refusal::DigestInUse)) => {
            Ok(ImportResult::There)
        }
        Err(Error::Refused(refusal)) => {
            let message = jeton_wire::refusal::message(&refusal);
            refused(format!("it is refused ({}): {message}", reason(&refusal)))
        }
        Err(error @ Error::InvalidArgument { .. }) => refused(error.to_string()),
        Err(error) => Err(anyhow::Error::new(error)
            .context("some entries were not imported: run the command again to import the rest")),
    }
}

/// The result for a file.
#[derive(Debug, Default)]
struct ImportReport {
    imported: usize,
    would_import: Option<usize>,
    there_before: usize,
    expired: usize,
    /// How many of the good tokens end sooner than requested, because of the tenant's limit.
    shortened: usize,
    problems: Vec<Problem>,
    /// Columns and members that have no meaning here.
    not_taken: Vec<String>,
}

impl ImportReport {
    /// Returns the good rows, and records the others.
    fn keep_valid_rows(&mut self, file: Rows, defaults: &Defaults) -> Vec<Entry> {
        self.not_taken = file.unknown.into_iter().collect();
        let mut entries = Vec::with_capacity(file.rows.len());
        for row in file.rows {
            let judged = row.and_then(|row| {
                let line = row.line;
                defaults.check_row(&row).map_err(|why| Problem { line, why })
            });
            match judged {
                Ok(RowResult::Good(entry)) => entries.push(*entry),
                Ok(RowResult::Expired) => self.expired += 1,
                Err(problem) => self.problems.push(problem),
            }
        }
        self.shortened = entries.iter().filter(|entry| entry.shortened).count();
        entries
    }

    async fn import(
        &mut self,
        tenant: &Tenant,
        entries: Vec<Entry>,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let count = u32::try_from(entries.len())
            .map_err(|_| Usage::error("the file has too many lines: split it"))?;
        let (tenant, entries) = (tenant.clone(), std::sync::Arc::new(entries));
        let one = move |place: u32| {
            let (tenant, entries) = (tenant.clone(), std::sync::Arc::clone(&entries));
            async move { take(&tenant, &entries[place as usize], timeout).await }
        };
        for taken in parallel::each("importing tokens", count, parallel::MANY, None, one).await? {
            match taken {
                ImportResult::Imported => self.imported += 1,
                ImportResult::There => self.there_before += 1,
                ImportResult::Refused(problem) => self.problems.push(problem),
            }
        }
        self.problems.sort_by_key(|problem| problem.line);
        Ok(())
    }

    /// Prints the report. Errors in single lines go to standard error first.
    fn print(self, result: &'static str, format: Format) -> anyhow::Result<Exit> {
        if format == Format::Table {
            for Problem { line, why } in self.problems.iter().take(PRINTED_MAX) {
                say(&escape::line(&format!("line {line}: {why}")));
            }
            if let Some(more @ 1..) = self.problems.len().checked_sub(PRINTED_MAX) {
                say(&format!("… and {more} more: -o json lists all"));
            }
        }
        let exit = if self.problems.is_empty() { Exit::Ok } else { Exit::Refused };
        format.print(&self.printout(result, None))?;
        Ok(exit)
    }

    fn printout(self, result: &'static str, note: Option<&str>) -> Printout {
        let counts = [
            ("would be imported", self.would_import),
            ("imported", self.would_import.is_none().then_some(self.imported)),
            ("there before", Some(self.there_before)),
            ("expired", Some(self.expired)),
            ("wrong", Some(self.problems.len())),
        ];
        let shortened = (self.shortened > 0).then_some(self.shortened);
        let not_taken = (!self.not_taken.is_empty()).then(|| self.not_taken.join(", "));
        let problem =
            |it: Problem| Printout::default().json("line", it.line).json("reason", it.why);
        Printout::result(result)
            .rows(counts.into_iter().filter_map(|(name, it)| Some((name, it?.to_string()))))
            .notes(note)
            .notes(shortened.map(|count| {
                format!(
                    "{count} expire earlier than in the file: at the tenant's maximum lifetime."
                )
            }))
            .notes(not_taken.map(|names| format!("Not imported: {names}")))
            .json("imported", self.imported)
            .json_if("would_import", self.would_import)
            .json("there_before", self.there_before)
            .json("expired", self.expired)
            .json("shortened", self.shortened)
            .json("problems", self.problems.into_iter().map(problem).collect::<Json>())
            .json("not_taken", self.not_taken)
    }
}
