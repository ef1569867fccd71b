//! `jeton inspect`: shows what is in the data directory of a stopped node.

use std::io::{self, Write as _};
use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use jeton_core::ids::TenantId;
use jeton_core::inspect;
use jeton_nodes::scratch::ScratchDir;
use jeton_server::offline::inspect::{
    CommandInfo, CommandSummary, EntryContent, EntryInfo, Inspection, LogInfo, RowStats, StateInfo,
};
use serde_json::{Value, json};

use crate::node::disk_keys::DiskKeys;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, OutputFormat, escape, or_dash, print_stderr};

const NOTES: &str = "\
The command opens copies of log and state, which need as much room again (see --scratch). It prints
subjects, clients, addresses, attributes and reasons, but only the lengths of keys, digests, seals,
values and payloads.

Exit codes: 0 whole, 1 damaged, incomplete or of a newer release, 2 usage, 3 a node uses the
directory, or an I/O error.";

/// The arguments of `jeton inspect`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct InspectArgs {
    /// The data directory.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// The directory for temporary copies. Default: the system's directory for temporary files.
    #[arg(long, value_name = "DIR")]
    pub scratch: Option<PathBuf>,
    /// The directory's encryption keys.
    #[command(flatten)]
    pub keys: DiskKeys,
    /// Apply the committed entries of the log to the copy, as the next start would.
    #[arg(long)]
    pub replay: bool,
    /// Print the rows of a kind instead, one JSON object per line.
    #[arg(long, value_name = "KIND", conflicts_with = "log")]
    pub rows: Option<String>,
    /// Print only rows of this tenant.
    #[arg(long, value_name = "NAME", requires = "rows")]
    pub tenant: Option<String>,
    /// Print the entries of the log instead.
    #[arg(long)]
    pub log: bool,
    /// Print each command of the entries, with the id that `skip_commands` needs.
    #[arg(long, requires = "log")]
    pub commands: bool,
    /// Print only entries from this index on.
    #[arg(long, value_name = "INDEX", requires = "log", default_value_t = 0)]
    pub from: u64,
    /// Print only entries up to this index.
    #[arg(long, value_name = "INDEX", requires = "log")]
    pub to: Option<u64>,
    /// Print at most this many rows, entries or commands.
    #[arg(long, value_name = "NUMBER")]
    pub limit: Option<u64>,
}

/// Prints a summary, the rows or the log of a data directory. Returns `Exit::Refused` if the
/// directory has problems.
pub fn run(args: &InspectArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    if let Some(kind) = &args.rows
        && inspect::kind_range(kind).is_none()
    {
        let kinds = inspect::kinds().collect::<Vec<_>>().join(", ");
        return Err(UsageError::error(format!("--rows {kind}: no such kind; there are {kinds}")));
    }

    // Work on temporary copies, so that the data directory stays unchanged.
    let scratch_parent = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
    let error_context = || format!("can't create a directory in {}", scratch_parent.display());
    let scratch = ScratchDir::new_in(&scratch_parent).with_context(error_context)?;
    let copies_dir = scratch.path().join("copies");
    std::fs::create_dir(&copies_dir).with_context(error_context)?;
    let mut inspection = Inspection::open(&args.dir, &copies_dir, &args.keys.read()?)?;
    let replayed_count = if args.replay { Some(inspection.replay()?) } else { None };

    if let Some(kind) = &args.rows {
        print_rows(args, &inspection, kind)?;
    } else if args.log {
        print_log(args, &inspection, format)?;
    } else {
        let (output, exit) = summarize(&inspection, replayed_count)?;
        format.print(&output)?;
        return Ok(exit);
    }

    for problem in inspection.problems() {
        print_stderr(problem);
    }
    Ok(if inspection.problems().is_empty() { Exit::Ok } else { Exit::Refused })
}

/// Writes lines to standard output until the limit is reached or the pipe is closed.
struct LineWriter {
    out: io::BufWriter<io::StdoutLock<'static>>,
    remaining_lines: u64,
    error: Option<io::Error>,
}

impl LineWriter {
    fn new(limit: Option<u64>) -> Self {
        let out = io::BufWriter::new(io::stdout().lock());
        Self { out, remaining_lines: limit.unwrap_or(u64::MAX), error: None }
    }

    /// Prints a line, and returns whether the caller should continue.
    fn print(&mut self, line: &str) -> bool {
        if self.remaining_lines == 0 {
            return false;
        }
        self.remaining_lines -= 1;
        self.error = writeln!(self.out, "{}", escape::json(line)).err();
        self.remaining_lines > 0 && self.error.is_none()
    }

    fn finish(mut self) -> anyhow::Result<()> {
        let result = match self.error.take() {
            Some(error) => Err(error),
            None => self.out.flush(),
        };
        match result {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }
}

fn print_rows(args: &InspectArgs, inspection: &Inspection, kind: &str) -> anyhow::Result<()> {
    let tenant = args.tenant.as_deref().map(TenantId::new).transpose();
    let tenant = tenant.map_err(|error| UsageError::error(format!("--tenant: {error}")))?;

    let mut lines = LineWriter::new(args.limit);
    inspection.rows(kind, |key, value| {
        let matches_tenant = tenant.is_none() || inspect::owning_tenant(key) == tenant;
        // The scan continues as long as this closure returns true.
        !matches_tenant || lines.print(&inspect::json(key, value))
    })?;
    lines.finish()
}

fn print_log(
    args: &InspectArgs,
    inspection: &Inspection,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let end_index = args.to.map_or(u64::MAX, |to| to.saturating_add(1));
    let mut lines = LineWriter::new(args.limit);

    if args.commands {
        inspection.commands(args.from, end_index, |command| {
            lines.print(&match format {
                OutputFormat::Table => command_to_text(&command),
                OutputFormat::Json => command_to_json(&command),
            })
        })?;
        return lines.finish();
    }

    inspection.entries(args.from, end_index, |entry| {
        lines.print(&match format {
            OutputFormat::Table => entry_to_text(&entry),
            OutputFormat::Json => entry_to_json(&entry),
        })
    })?;
    lines.finish()
}

fn command_to_text(command: &CommandInfo) -> String {
    let CommandSummary { id, operation, tenant, bytes, .. } = &command.summary;
    let tenant = tenant.as_ref().map_or("-", TenantId::as_str);
    let skipped_label = if command.is_skipped { "  skipped" } else { "" };
    let revocation_text =
        command.revoked.as_ref().map(|json| format!("  {json}")).unwrap_or_default();
    format!("{id}  {bytes:>8} bytes  tenant {tenant}  {operation}{skipped_label}{revocation_text}")
}

fn command_to_json(command: &CommandInfo) -> String {
    let CommandSummary { id, operation, tenant, bytes, may_revoke } = &command.summary;
    let revocation_json = command.revoked.as_deref().and_then(|json| json.parse::<Value>().ok());
    let line = json!({
        "command": id.to_string(),
        "index": id.index,
        // The command's zero-based offset within its log entry.
        "place": id.place,
        "operation": operation,
        "tenant": tenant.as_ref().map(TenantId::as_str),
        "bytes": bytes,
        "may_revoke": may_revoke,
        "skipped": command.is_skipped,
        "revoked": revocation_json,
    });
    line.to_string()
}

/// Formats a log entry as one line of text. A log has too many entries to collect them in a table
/// with aligned columns.
fn entry_to_text(entry: &EntryInfo) -> String {
    let EntryInfo { index, term, leader, bytes, content } = entry;
    let content = match content {
        EntryContent::Blank => "blank entry of a new leader".to_owned(),
        EntryContent::Membership { voters, learners } => {
            format!("members: voters {voters:?}, learners {learners:?}")
        }
        EntryContent::Commands { operations, .. } => {
            let operation_counts = operations.iter().map(|(name, count)| format!("{count} {name}"));
            operation_counts.collect::<Vec<_>>().join(", ")
        }
        EntryContent::Damaged(reason) => format!("can't be read: {reason}"),
        _ => "something else".to_owned(),
    };
    format!("{index:>10}  term {term}  node {leader}  {bytes:>8} bytes  {content}")
}

fn entry_to_json(entry: &EntryInfo) -> String {
    let EntryInfo { index, term, leader, bytes, content } = entry;
    let mut line = json!({ "index": index, "term": term, "leader_id": leader, "bytes": bytes });
    let (name, value) = match content {
        EntryContent::Blank => ("blank", json!(true)),
        EntryContent::Membership { voters, learners } => {
            ("members", json!({ "voters": voters, "learners": learners }))
        }
        EntryContent::Commands { stamp, operations } => {
            line["stamp_unix_ms"] = json!(stamp.0);
            ("commands", json!(operations))
        }
        EntryContent::Damaged(reason) => ("damaged", json!(reason)),
        _ => ("other", json!(true)),
    };

    line[name] = value;
    line.to_string()
}

/// Summarizes a data directory. Also returns `Exit::Ok` if the directory is intact, or
/// `Exit::Refused` if it is damaged.
fn summarize(inspection: &Inspection, replayed: Option<u64>) -> anyhow::Result<(CliOutput, Exit)> {
    // The directory's stamp records which cluster and node the directory belongs to.
    let identity = inspection.stamp();
    let state = inspection.state()?;
    let RowStats { kinds, all, tenants, digest, damaged } = inspection.count_rows()?;

    let mut problems = inspection.problems().to_vec();
    if let Some((rows, first_error)) = damaged {
        problems.push(format!("{rows} rows are damaged; the first: {first_error}"));
    }
    // `meta.rows` is the state machine's checksum of all rows. It must equal the checksum that was
    // just computed from the stored rows.
    if state.as_ref().is_some_and(|state| state.meta.rows != digest) {
        problems.push("the rows don't add up to what the state machine counted".to_owned());
    }
    let (result, exit) =
        if problems.is_empty() { ("WHOLE", Exit::Ok) } else { ("DAMAGED", Exit::Refused) };

    let node = identity.map(|identity| identity.node);
    // Whether the directory's node has ever taken part in consensus.
    let has_participated = identity.is_some_and(|identity| identity.incarnation.is_some());
    let participation_note =
        if has_participated { "" } else { ", which has not taken part in consensus yet" };

    let tenants: Vec<&str> = tenants.iter().map(TenantId::as_str).collect();
    let kind_rows = kinds.iter().map(|(kind, tally)| {
        (format!("rows of {kind}"), format!("{}, {} bytes", tally.rows, tally.bytes))
    });
    let kinds = kinds.iter().fold(CliOutput::default(), |kinds, (kind, tally)| {
        kinds.json(kind, CliOutput::default().json("rows", tally.rows).json("bytes", tally.bytes))
    });

    let output = CliOutput::result(result)
        .field("cluster", identity.map(|identity| identity.cluster.to_string()))
        .json("node_id", node)
        .row("node", format!("{}{participation_note}", or_dash(node)))
        .field("format", inspection.format())
        .json("begun", has_participated)
        .part("log", inspection.log()?.map(log_output))
        .part("state", state.map(|state| state_output(state, replayed)))
        .field("tenants", tenants)
        .json("rows", all.rows)
        .row("rows", format!("{}, {} bytes", all.rows, all.bytes))
        .json("row_bytes", all.bytes)
        .rows(kind_rows)
        .json("kinds", kinds)
        .notes(problems.iter().map(|problem| format!("Problem: {problem}")))
        .json("problems", problems)
        .notes(inspection.notes().iter().map(|note| format!("Note: {note}")))
        .json("notes", inspection.notes());
    Ok((output, exit))
}

fn log_output(log: LogInfo) -> CliOutput {
    let LogInfo { segments, first, last, purged, committed, vote } = log;
    let vote_description = vote.as_ref().map(|vote| {
        // A vote is committed once a quorum has granted it, which made that node the leader.
        let leader_suffix = if vote.committed { ", who led" } else { "" };
        format!("term {} for node {}{leader_suffix}", vote.term, vote.node)
    });
    let vote = vote.map(|vote| {
        CliOutput::default()
            .json("term", vote.term)
            .json("node_id", vote.node)
            .json("committed", vote.committed)
    });

    CliOutput::default()
        .json("segments", segments)
        .json("first", first)
        .json("last", last)
        .row("log entries", format!("{} to {}, {segments} files", or_dash(first), or_dash(last)))
        .json("purged", purged)
        .field("committed", committed)
        .row("purged up to", or_dash(purged))
        .part("vote", vote)
        .row("vote", or_dash(vote_description))
}

/// Formats the state machine's metadata and the cluster's members. `replayed` is the number of log
/// entries that `--replay` has applied to the temporary copy of the state.
fn state_output(state: StateInfo, replayed: Option<u64>) -> CliOutput {
    let StateInfo { meta, applied, base, members, voters } = state;
    let from_log = replayed.map(|entries| format!(", {entries} of them from the log"));
    let members = members.into_iter().map(|(node, member)| {
        let is_voter = voters.contains(&node);
        let peer_address = member.peer_addr;
        let client_address = member.client_addr;
        let role = if is_voter { "voter" } else { "learner" };
        let description = format!("{role}, peers {peer_address}, clients {client_address}");
        CliOutput::default()
            .rows([(format!("member {node}"), description)])
            .json("node_id", node)
            .json("voter", is_voter)
            .json("peer_address", peer_address)
            .json("client_address", client_address)
    });

    CliOutput::default()
        .json("applied", applied)
        .json_if("replayed", replayed)
        .row("applied up to", format!("{}{}", or_dash(applied), from_log.unwrap_or_default()))
        // The base file is the full snapshot of the state.
        .labelled("base", "base file at", base)
        .field("position", meta.position.to_string())
        .time("clock_unix_ms", "clock", meta.clock.0)
        // Lease time counts milliseconds on the leaders' monotonic clocks.
        .json("lease_time_ms", meta.lease_clock.0)
        .row("lease time", format!("{} ms", meta.lease_clock.0))
        .field("digest", meta.digest().to_string())
        .parts("members", members)
}
