//! `jeton status`: prints a summary of the cluster, either once or continuously with `--watch`.

use std::io;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use jeton_client::admin::{Admin, ClusterStatus, Overview};
use jeton_core::text::rounded_duration;

use super::cluster::check;
use super::cluster::status::{self, ProblemReport, member_state, role};
use super::cluster::statuses::fetch_statuses;
use super::status_access;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::errors::full_message;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::numbers::{format_count, format_number};
use jeton_cli_base::output::terminal::TerminalCapabilities;
use jeton_cli_base::output::{self, CliOutput, OutputFormat, or_dash, time};

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The states of members that don't respond.
const UNRESPONSIVE_STATES: [&str; 2] = ["unreachable", "not answering"];
/// The duration of one traffic sample.
const SAMPLE_SECONDS: u64 = 10;

/// The arguments of `jeton status`.
#[derive(Debug, Args)]
#[command(after_help = "For monitoring, use jeton cluster check: its exit code shows the health.")]
pub struct StatusArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// Show it again every two seconds, until you press Ctrl-C.
    #[arg(short, long)]
    pub watch: bool,
}

/// Prints the cluster's summary. With `--watch`, repeats that until interrupted or until standard
/// output is closed.
pub async fn run(mut args: StatusArgs, format: OutputFormat) -> Result<Exit> {
    args.connection = status_access::choose(&args.connection).await?;
    let admin = connect::client(&args.connection).await?.admin();
    let timeout = args.connection.timeout;
    if !args.watch {
        return format
            .print(&fetch_report(&admin, &args.connection, timeout).await?)
            .map(|()| Exit::Ok);
    }

    let should_redraw =
        format == OutputFormat::Table && TerminalCapabilities::detect(io::stdout()).can_redraw();
    loop {
        let report = fetch_report(&admin, &args.connection, timeout.min(WATCH_INTERVAL)).await;
        let report = report
            .unwrap_or_else(|error| CliOutput::default().field("error", full_message(&error)));
        let report = report.note(format!("\nAs of {}", time::format(time::now().0)));

        let text = format.render_for(&report, TerminalCapabilities::detect(io::stdout()))?;
        // The escape sequences move the cursor to the top and clear the screen.
        let text = if should_redraw { format!("\x1b[H\x1b[J{text}") } else { text };
        let is_stdout_open = output::write(&text)?;
        if !is_stdout_open {
            return Ok(Exit::Ok);
        }

        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Asks one node for its report. A node that doesn't serve may only be cut off from the others, so
/// another endpoint is preferred then.
async fn fetch_report(
    admin: &Admin,
    connection: &ConnectionFlags,
    timeout: Duration,
) -> Result<CliOutput> {
    let status = admin.status(timeout).await?;
    let knows_other_nodes = connection.endpoints.len() > 1 || connection.origin.has_saved_endpoints;
    if status.not_ready.is_some() && knows_other_nodes {
        let statuses = fetch_statuses(connection).await;
        if let Some((endpoint, status)) = check::evaluate_statuses(statuses).source {
            let admin = connect::client(&connection.with_endpoint(&endpoint)).await?.admin();
            return add_overview(&admin, status, timeout).await;
        }
    }
    add_overview(admin, status, timeout).await
}

/// Combines two responses: the status, which is what one node already knows, and the overview, for
/// which that node queries all members.
async fn add_overview(
    admin: &Admin,
    status: ClusterStatus,
    timeout: Duration,
) -> Result<CliOutput> {
    // The overview request fails while the node is starting, or if it runs an older release. Print
    // only the status in that case.
    Ok(match admin.overview(timeout.min(WATCH_INTERVAL)).await {
        Ok(overview) => {
            // If a member didn't respond, the overview request was delayed by waiting for that
            // member. An election may have finished in the meantime, so fetch the status again.
            let has_unresponsive_member = overview.members.iter().any(|member| !member.counted);
            let status =
                if has_unresponsive_member { admin.status(timeout).await? } else { status };
            overview_output(&status, &overview).and(status::output(status).json_only())
        }
        Err(_) => status::output(status),
    })
}

fn member_table(status: &ClusterStatus, overview: &Overview) -> CliOutput {
    let mut table = CliOutput::with_headings(["NODE", "ROLE", "STATE", "ADDRESS", "UP", "VERSION"]);
    for member in &status.members {
        let summary = overview.members.iter().find(|entry| entry.node_id == member.node_id);
        let is_unresponsive =
            summary.is_some_and(|entry| UNRESPONSIVE_STATES.contains(&&*entry.state));
        let is_unreachable = member.reachable == Some(false);
        let uptime_ms = if is_unreachable || is_unresponsive { None } else { member.report.up_ms };
        let role_name = if member.leader && is_unreachable { "ex-leader" } else { role(member) };
        let state = match summary {
            Some(entry) => entry.state.clone(),
            None => member_state(status, member),
        };

        table = table.cells([
            member.node_id.to_string(),
            role_name.to_owned(),
            state,
            member.client_address.clone(),
            or_dash(uptime_ms.map(|ms| rounded_duration(Duration::from_millis(ms)))),
            or_dash(member.version.as_ref()),
        ]);
    }
    table
}

fn active_logins_note(overview: &Overview) -> Option<String> {
    let logins = format_count(overview.active_logins?, "active login");
    let sessions = format_count(overview.active_sessions?, "session");
    Some(format!("The latest count found {logins} and {sessions}."))
}

/// Returns for how many milliseconds the backups may lack writes, if a member knows of a backup.
fn backup_age_ms(overview: &Overview) -> Option<u64> {
    let backup_at = overview.backup_at_unix_ms;
    (backup_at > 0).then(|| overview.at_unix_ms.saturating_sub(backup_at))
}

/// No node can know what a bucket or another disk outlasts, so the note promises only the age.
fn backup_note(overview: &Overview) -> String {
    let Some(age_ms) = backup_age_ms(overview) else {
        return "No node knows of a backup, so a loss of all disks may lose everything.".to_owned();
    };
    let age = rounded_duration(Duration::from_secs(age_ms.div_ceil(1_000)));
    format!("The backups lack the writes of the last {age}.")
}

fn overview_output(status: &ClusterStatus, overview: &Overview) -> CliOutput {
    let sample = overview.samples.last();
    let traffic = sample.filter(|sample| sample.calls > 0).map(|sample| {
        let calls = format_count(sample.calls, "call");
        let failure_count = format_number(sample.failures);
        let p99 = f64::from(sample.p99_micros) / 1_000.0;
        format!(
            "Recent traffic: {calls} in {SAMPLE_SECONDS} s, 99 % within {p99:.1} ms, \
             {failure_count} failed."
        )
    });

    let problems =
        status.problems.iter().map(|problem| ProblemReport::from(problem.clone()).sentence());
    let unresponsive_notes = newly_unresponsive_notes(status, overview);
    // Omit the failure tolerance if it doesn't account for an unresponsive member yet.
    let tolerance_note =
        if unresponsive_notes.is_empty() { status::tolerance_note(status) } else { None };

    let has_leader = status.members.iter().any(|member| member.leader);
    let is_electing = !has_leader && status.problems.is_empty();
    let election_note = is_electing.then_some(
        "The nodes are electing a leader, and calls wait for that. Ask again in a moment.",
    );
    let addresses_note = status.members.iter().any(|member| member.silent.is_some()).then_some(
        "A node has two addresses: the table shows the one for clients, and a report the peer \
         address, which other nodes use.",
    );

    member_table(status, overview)
        .note(format!("\n{}", overview.summary))
        .notes(tolerance_note)
        .notes(unresponsive_notes)
        .notes(election_note)
        .notes(active_logins_note(overview))
        .notes(traffic)
        .note(backup_note(overview))
        .notes(problems.map(|message| format!("\nNode {} reports: {message}", status.node_id)))
        .notes(addresses_note)
        .notes(status.unprotected.iter().map(|message| format!("Not protected: {message}")))
        .json("summary", overview.summary.as_str())
        .json("active_logins", overview.active_logins)
        .json("active_sessions", overview.active_sessions)
        .json("backup_age_ms", backup_age_ms(overview))
        .json("calls_per_s", sample.map(|sample| sample.calls as f64 / SAMPLE_SECONDS as f64))
        .json("p99_us", sample.map(|sample| sample.p99_micros))
}

/// Returns a note for each member that `overview` shows as unresponsive, but `status` doesn't yet.
/// The status reports such a member only after a few seconds.
fn newly_unresponsive_notes(status: &ClusterStatus, overview: &Overview) -> Vec<String> {
    let mut notes = Vec::new();
    for member in &overview.members {
        let id = member.node_id;
        let is_unresponsive = UNRESPONSIVE_STATES.contains(&&*member.state);
        let is_unreported =
            status.members.iter().any(|peer| peer.node_id == id && peer.silent.is_none());
        if is_unresponsive && is_unreported {
            notes.push(format!("Node {id} has not answered. Check whether it runs."));
        }
    }
    notes
}
