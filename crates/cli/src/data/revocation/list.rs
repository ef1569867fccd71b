//! `jeton revocation list`: the newest revocations or thefts, or the suspensions in force.

use std::time::Duration;

use clap::Args;
use jeton_client::Position;
use jeton_client::admin::{Admin, EventKind, EventSummary};
use tokio::time::Instant;

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, TenantFlag};
use jeton_cli_base::output::{CliOutput, or_dash};

/// The arguments of `jeton revocation list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List suspected thefts: refresh tokens that were reused after their rotation.
    #[arg(long)]
    thefts: bool,
    /// List the users and clients that are suspended.
    #[arg(long, conflicts_with = "thefts")]
    suspensions: bool,
    /// The maximum number of entries to show.
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
}

pub(super) async fn list(
    args: &ListArgs,
    connection: &ConnectionFlags,
    TenantFlag { tenant }: &TenantFlag,
) -> anyhow::Result<CliOutput> {
    let kind = if args.thefts {
        EventKind::Theft
    } else if args.suspensions {
        EventKind::Suspension
    } else {
        EventKind::Revocation
    };

    // Try to fetch more events than `--limit` allows. An extra event shows that the printed list is
    // incomplete.
    let admin = connect::client(connection).await?.admin();
    let mut events = Vec::new();
    let mut page_token = String::new();
    let limit = args.limit as usize;
    let incomplete_note = loop {
        let page = admin.list_events(tenant, kind, &page_token, connection.timeout).await?;
        events.extend(page.events);
        page_token = page.next_page_token;
        if page_token.is_empty() || events.len() > limit {
            break non_empty(page.gap);
        }
    };

    let has_more = events.len() > limit;
    let mut notes = Vec::new();
    if kind == EventKind::Revocation {
        if !events.is_empty() {
            notes.push("A logout is listed even if it found no login to end.");
        }
        notes.push("--suspensions and --thefts show the other lists.");
    }
    if kind == EventKind::Theft && !events.is_empty() {
        notes.push("jeton why SUBJECT shows the addresses.");
    }
    if has_more {
        notes.push("There are more: raise --limit.");
    }

    let events = events.into_iter().take(limit).map(output);
    Ok(CliOutput::listing("events", ["TIME", "SUBJECT", "POSITION", "WHAT"], events)
        .legend(&[("POSITION", "is its place in the order of all writes")])
        .json("more", has_more)
        .json("gap", incomplete_note.clone())
        .notes(notes)
        .notes(incomplete_note))
}

/// Searches the revocations, suspensions and thefts for the event at a log position.
pub(super) async fn find(
    admin: &Admin,
    tenant: &str,
    position: Position,
    timeout: Duration,
) -> anyhow::Result<Option<CliOutput>> {
    // The lists can be long, so all pages share one deadline.
    let deadline = Instant::now() + timeout;
    for kind in [EventKind::Revocation, EventKind::Suspension, EventKind::Theft] {
        let mut page_token = Some(String::new());
        while let Some(token) = page_token {
            let page = admin.list_events(tenant, kind, &token, deadline).await?;
            // Revocations are listed newest first. Once a page contains a revocation from before
            // `position`, later pages can't contain the wanted event.
            let has_older_event = kind == EventKind::Revocation
                && page.events.iter().any(|event| event.position < position.0);
            if let Some(event) = page.events.into_iter().find(|event| event.position == position.0)
            {
                return Ok(Some(output(event).ordered(["position"])));
            }

            if has_older_event {
                break;
            }
            page_token = non_empty(page.next_page_token);
        }
    }
    Ok(None)
}

fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}

fn output(event: EventSummary) -> CliOutput {
    let fields = [
        ("client", event.client),
        ("device", event.device),
        ("ip", event.ip),
        ("reason", event.reason),
    ];
    let details = event.details.iter().map(|(name, value)| (name.as_str(), value));
    let details = details.chain(fields.iter().map(|(name, value)| (*name, value)));
    let details = details
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name}: {value}"));
    let details = non_empty(details.collect::<Vec<_>>().join(", ")).map(|all| format!(" ({all})"));

    let mut output = CliOutput::default()
        .time("at_unix_ms", "time", event.at_unix_ms)
        .field("position", event.position.to_string())
        .row("subject", or_dash(non_empty(event.subject.clone())))
        .row("what", format!("{}{}", event.what, details.unwrap_or_default()))
        .json("what", event.what)
        .json("subject", non_empty(event.subject))
        .json("family", non_empty(event.family))
        .json("details", serde_json::json!(event.details));
    for (name, value) in fields {
        output = output.json(name, non_empty(value));
    }
    output
}
