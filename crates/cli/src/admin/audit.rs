//! `jeton audit`: searches the nodes' audit logs, and checks whether they were changed.
//!
//! Each audit line ends with a MAC and includes the MAC of the previous line, so a node's log forms
//! a chain. The cluster records the latest sequence number and MAC of each chain (`AuditChain`),
//! which makes truncation detectable too.

mod source;
mod tampering;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use jeton_client::UnixMs;
use jeton_client::admin::{Admin, AuditChain, AuditLine};
use jeton_core::audit::ChainId;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ClusterScoped, ConnectionFlags};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, OutputFormat, escape, print_stderr, time, write};
use source::{LogSource, ParsedLine};
use tampering::{LogLine, Tampering, find_faults};

/// Timeout for the cluster to record the chain of a new audit log. Nodes report their logs to the
/// cluster once a second.
const LOG_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval for polling the cluster until it has recorded the chain of a new audit log.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const AFTER_HELP: &str = "\
Without files, the logs of all members are read. For a removed node, name its files.
What the lines mean: docs/reference/audit.md.";

/// Works with audit logs.
#[derive(Debug, Subcommand)]
#[command(after_help = AFTER_HELP)]
pub enum AuditCommand {
    /// Check whether audit logs are unchanged, and print which lines were changed, inserted or
    /// removed. The cluster checks them against its own records, which also cover removed nodes.
    Verify {
        /// The files of a log, including rotated ones, in any order. Default: the logs of all
        /// members.
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Allow missing lines at the beginning of a log, because old files were removed.
        #[arg(long)]
        older_are_gone: bool,
    },
    /// Print the audit lines that match all given filters, one log after another.
    Search {
        /// The files of a log. Default: the logs of all members.
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Only lines of this identity.
        #[arg(long, value_name = "NAME")]
        who: Option<String>,
        /// Only lines of this method, for example SetTenant.
        #[arg(long, value_name = "METHOD")]
        action: Option<String>,
        /// Only lines about this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<String>,
        /// Only lines with this outcome: success, failure or unknown.
        #[arg(long, value_name = "OUTCOME")]
        outcome: Option<String>,
        /// Only lines from this time on.
        #[arg(long, value_name = "TIME", value_parser = time::parse)]
        since: Option<UnixMs>,
        /// Only lines before this time.
        #[arg(long, value_name = "TIME", value_parser = time::parse)]
        until: Option<UnixMs>,
    },
}

/// Runs the command.
pub async fn run(args: ClusterScoped<AuditCommand>, format: OutputFormat) -> anyhow::Result<Exit> {
    match args.command {
        AuditCommand::Verify { files, older_are_gone } => {
            let (output, exit) = verify(&args.connection, files, older_are_gone).await?;
            format.print(&output)?;
            Ok(exit)
        }
        AuditCommand::Search { files, who, action, tenant, outcome, since, until } => {
            let sources = if files.is_empty() {
                let admin = connect::client(&args.connection).await?.admin();
                source::resolve(&args.connection, &admin, files).await?
            } else {
                files.into_iter().map(LogSource::File).collect()
            };

            let fields = [
                ("user.name", who),
                ("event.action", action),
                ("jeton.tenant", tenant),
                ("event.outcome", outcome),
            ];
            search(&args.connection, sources, &LineFilter { fields, since, until }, format).await
        }
    }
}

/// The conditions of `jeton audit search`.
struct LineFilter {
    /// The names of JSON fields, each with its required value, if any.
    fields: [(&'static str, Option<String>); 4],
    since: Option<UnixMs>,
    until: Option<UnixMs>,
}

impl LineFilter {
    fn matches(&self, line: &Value) -> bool {
        for (name, expected) in &self.fields {
            if let Some(expected) = expected
                && line[*name].as_str() != Some(expected.as_str())
            {
                return false;
            }
        }

        let timestamp = line["@timestamp"].as_str().and_then(|text| time::parse(text).ok());
        let Some(timestamp) = timestamp else {
            return self.since.is_none() && self.until.is_none();
        };
        self.since.is_none_or(|since| timestamp >= since)
            && self.until.is_none_or(|until| timestamp < until)
    }
}

/// Prints the lines of `sources` that match `filter`.
async fn search(
    connection: &ConnectionFlags,
    sources: Vec<LogSource>,
    filter: &LineFilter,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    // Becomes false once the program that reads standard output, such as `head`, has closed it.
    let mut is_stdout_open = true;
    let mut exit = Exit::Ok;
    for source in sources {
        let read_future = source.for_each_line(connection, |_, line| {
            if let Ok(value) = serde_json::from_slice::<Value>(line)
                && is_stdout_open
                && filter.matches(&value)
            {
                is_stdout_open = print_line(&value, line, format)?;
            }
            Ok(())
        });

        // Continue after an unreachable member, but fail on an unreadable file.
        if let Err(error) = read_future.await {
            if matches!(source, LogSource::File(_)) {
                return Err(error);
            }
            print_stderr(&format!("not checked: {source}: {error:#}"));
            exit = Exit::Failed;
        }
    }
    Ok(exit)
}

/// Prints an audit line. Returns `false` if the reader has closed standard output.
fn print_line(value: &Value, line: &[u8], format: OutputFormat) -> anyhow::Result<bool> {
    if format == OutputFormat::Json {
        return write(&format!("{}\n", escape::json(&String::from_utf8_lossy(line))));
    }

    let text = |name: &str| value[name].as_str().unwrap_or("–").to_owned();
    let mut cells: Vec<String> =
        ["@timestamp", "user.name", "source.ip", "event.action", "event.outcome"].map(text).into();
    for name in ["jeton.tenant", "event.code"] {
        cells.extend(value[name].as_str().map(str::to_owned));
    }
    if !value["jeton.request"].is_null() {
        cells.push(value["jeton.request"].to_string());
    }

    format.print_next(&CliOutput::default().cells(cells))
}

/// Verifies audit logs against the chains that the cluster has recorded. Reads the logs from
/// `files`, or from all members if `files` is empty.
async fn verify(
    connection: &ConnectionFlags,
    files: Vec<PathBuf>,
    older_are_gone: bool,
) -> anyhow::Result<(CliOutput, Exit)> {
    let admin = connect::client(connection).await?.admin();
    let sources = source::resolve(connection, &admin, files).await?;

    // Fetch the number of lines that the cluster has recorded for each audit log, and only then
    // read the logs. In the opposite order, a line that is written between the two steps would seem
    // to be missing from its log.
    let mut chains = fetch_chains(&admin, connection).await?;

    let LogContents { source_names, mut lines, parsed_lines, unchecked_logs, members } =
        read_logs(connection, sources).await?;

    // Let the cluster verify each line's MAC.
    wait_for_chains(&parsed_lines, &mut chains, &admin, connection).await?;
    for batch in parsed_lines.chunks(Admin::AUDIT_LINES_MAX) {
        let request: Vec<AuditLine> = batch.iter().map(|(_, line)| *line).collect();
        let (mac_results, _) = admin.check_audit_lines(&request, connection.timeout).await?;
        for ((index, _), genuine) in batch.iter().zip(mac_results) {
            lines[*index].genuine = genuine;
        }
    }

    // Check a node's MAC chain if the log was read from that node, or if any line that was read
    // belongs to the chain. The second condition covers logs given as files. It also covers a
    // replaced node, whose lines are at the start of the new node's log file.
    let was_read = |chain: &AuditChain| {
        members.contains(&chain.node) || lines.iter().any(|line| line.chain == Some(chain.chain))
    };
    let checked_chains: Vec<AuditChain> = chains.into_iter().filter(was_read).collect();

    let faults = find_faults(&lines, &checked_chains, older_are_gone);
    let (result, exit) = if !faults.is_empty() {
        ("BROKEN", Exit::Refused)
    } else if !unchecked_logs.is_empty() {
        ("INCOMPLETE", Exit::Failed)
    } else {
        ("INTACT", Exit::Ok)
    };

    let chain_output = |log: &AuditChain| {
        let line_count_note = format!("the cluster has recorded {} lines", log.sequence);
        CliOutput::default()
            .rows([(format!("node {}", log.node), line_count_note)])
            .json("chain", log.chain.to_string())
            .json("node_id", log.node)
            .json("known_lines", log.sequence)
    };

    let output = CliOutput::result(result)
        .field("lines", lines.len())
        .parts("logs", checked_chains.iter().map(chain_output))
        .parts("faults", faults.iter().map(|fault| tampering_output(fault, &source_names)))
        .notes(unchecked_logs.iter().map(|log| format!("not checked: {log}")))
        .json("unseen", unchecked_logs);
    Ok((output, exit))
}

/// The audit logs that [`verify`] has read.
#[derive(Default)]
struct LogContents {
    source_names: Vec<String>,
    lines: Vec<LogLine>,
    /// The well-formed lines, each with its index in `lines`.
    parsed_lines: Vec<(usize, AuditLine)>,
    /// One error message for each member whose log can't be read.
    unchecked_logs: Vec<String>,
    /// The ids of the members whose log was read completely.
    members: Vec<u64>,
}

/// Reads and parses all logs. An unreadable file is an error, but an unreadable member is skipped.
async fn read_logs(
    connection: &ConnectionFlags,
    sources: Vec<LogSource>,
) -> anyhow::Result<LogContents> {
    let mut logs = LogContents::default();
    for source in sources {
        let file = logs.source_names.len();
        let first_line_index = logs.lines.len();
        logs.source_names.push(source.to_string());
        let read_future = source.for_each_line(connection, |line_number, line| {
            let parsed_line = ParsedLine::parse(line);
            logs.lines.push(LogLine {
                file,
                line_number,
                chain: parsed_line.as_ref().map(|parsed| parsed.line.chain),
                sequence: parsed_line.as_ref().and_then(|parsed| parsed.sequence),
                mac: parsed_line.as_ref().map(|parsed| parsed.line.code),
                previous_mac: parsed_line.as_ref().and_then(|parsed| parsed.previous_mac),
                removed_up_to: parsed_line.as_ref().and_then(|parsed| parsed.removed_through),
                // Set by `verify`, once the cluster has checked the MAC.
                genuine: false,
            });
            if let Some(parsed) = parsed_line {
                logs.parsed_lines.push((logs.lines.len() - 1, parsed.line));
            }
            Ok(())
        });

        match (read_future.await, source) {
            (Ok(()), LogSource::Member(node, _)) => logs.members.push(node),
            (Err(error), LogSource::Member(..)) => {
                // Discard the lines of the partly read log. Otherwise its unread lines would be
                // reported as removed.
                logs.lines.truncate(first_line_index);
                logs.parsed_lines.retain(|(index, _)| *index < first_line_index);
                logs.unchecked_logs.push(format!("{}: {error:#}", logs.source_names[file]));
            }
            (read, LogSource::File(_)) => read?,
        }
    }

    Ok(logs)
}

/// Fetches what the cluster has recorded about each audit log, by checking an empty list of lines.
async fn fetch_chains(
    admin: &Admin,
    connection: &ConnectionFlags,
) -> anyhow::Result<Vec<AuditChain>> {
    let (_, chains) = admin.check_audit_lines(&[], connection.timeout).await?;
    Ok(chains)
}

/// Formats a tampering fault, with its location, if any, and the affected sequence numbers.
fn tampering_output(fault: &Tampering, names: &[String]) -> CliOutput {
    let location = fault.location();
    let sequence_range = fault.sequence_range();
    let prefix =
        location.map(|(file, line)| format!("{}:{line}: ", names[file])).unwrap_or_default();

    CliOutput::default()
        .note(format!("{prefix}{fault}"))
        .json("fault", fault.name())
        .json_if("file", location.map(|(file, _)| names[file].as_str()))
        .json_if("line", location.map(|(_, line)| line))
        .json_if("first", sequence_range.map(|(first, _)| first))
        .json_if("last", sequence_range.map(|(_, last)| last))
        .json("what", fault.to_string())
}

/// Waits until the cluster knows the MAC chain of every line in `parsed_lines`, and adds newly
/// known chains to `chains`. The wait is needed because a node reports a new chain to the cluster
/// only after writing its first lines. Gives up after [`LOG_DISCOVERY_TIMEOUT`].
async fn wait_for_chains(
    parsed_lines: &[(usize, AuditLine)],
    chains: &mut Vec<AuditChain>,
    admin: &Admin,
    connection: &ConnectionFlags,
) -> anyhow::Result<()> {
    let chain_ids: BTreeSet<ChainId> = parsed_lines.iter().map(|(_, line)| line.chain).collect();
    let deadline = Instant::now() + LOG_DISCOVERY_TIMEOUT;
    while chain_ids.iter().any(|id| chains.iter().all(|known| known.chain != *id))
        && Instant::now() < deadline
    {
        sleep(POLL_INTERVAL).await;
        for chain in fetch_chains(admin, connection).await? {
            if chains.iter().all(|known| known.chain != chain.chain) {
                // The cluster learned of this log's MAC chain only after the verification began, so
                // its line count may include lines written after the log was read. Use a count of
                // 0, so that those lines aren't reported as missing.
                chains.push(AuditChain { sequence: 0, ..chain });
            }
        }
    }
    Ok(())
}
