//! `jeton watch`: prints revocations as they happen.

use std::time::Duration;

use clap::Args;
use jeton_client::{Begin, Change, FeedEntry, Notice, Suspendable};
use jeton_server::config::{Config, LogFormat};

use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, TenantFlag};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::refusal::cause;
use jeton_cli_base::output::{CliOutput, OutputFormat, stdout_closed};

const NOTES: &str = "\
If a node fails, it continues at another one, and repeats nothing. It ends when you stop it, when
its output is closed, or after --events changes.";

/// The arguments of `jeton watch`.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub struct WatchArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// Begin with all revocations in force, instead of the next one.
    #[arg(long)]
    pub snapshot: bool,
    /// Stop after this many changes.
    #[arg(long, value_name = "COUNT")]
    pub events: Option<u64>,
}

/// Prints the tenant's revocations until `--events` is reached or standard output is closed.
pub async fn run(args: WatchArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    // The watcher retries forever, and reports connection errors only as warnings in the client
    // library's log. Turn that log on, so that the user sees the errors.
    let mut config = Config::default();
    config.log_filter = "jeton_client=warn".to_owned();
    config.log_format =
        if format == OutputFormat::Json { LogFormat::Json } else { LogFormat::Text };
    jeton_server::logging::init(&config.log_filter, config.log_format)?;

    let tenant = connect::tenant(&args.connection, &args.tenant).await?;
    let start_point = if args.snapshot { Begin::Snapshot } else { Begin::Now };
    let probe_interval = Duration::from_millis(500);
    let idle_timeout = Duration::from_secs(2);
    let mut watcher = tenant.watch(start_point, probe_interval, idle_timeout);

    let mut remaining_events = args.events.unwrap_or(u64::MAX);
    let mut output_closed = std::pin::pin!(stdout_closed());
    while remaining_events > 0 {
        let notice = tokio::select! {
            notice = watcher.next() => notice,
            () = &mut output_closed => break,
        };
        let entries = match notice {
            Notice::Snapshot { entries, .. } => entries,
            Notice::Changed(entry) => vec![entry],
            // Only a heartbeat, which confirms that the watcher is up to date.
            Notice::Fresh { .. } => continue,
        };

        for line in entries.iter().flat_map(format_entry) {
            if remaining_events == 0 {
                break;
            }
            let is_stdout_open = format.print_next(&line)?;
            if !is_stdout_open {
                return Ok(Exit::Ok);
            }
            remaining_events -= 1;
        }
    }
    Ok(Exit::Ok)
}

fn format_entry(entry: &FeedEntry) -> Vec<CliOutput> {
    entry.changes.iter().map(|change| format_change(entry, change)).collect()
}

/// Formats one change from the revocation feed as a line of output.
fn format_change(entry: &FeedEntry, change: &Change) -> CliOutput {
    // The ids of the families and sessions that are exempt from the revocation.
    let mut exceptions: Vec<String> = Vec::new();
    let (event, fields) = match change {
        Change::FamilyRevoked { family, cause: revocation_cause } => {
            let fields = vec![
                ("family", family.to_string()),
                ("cause", cause(*revocation_cause).to_owned()),
            ];
            ("FAMILY_REVOKED", fields)
        }
        Change::SessionEnded { session } => {
            ("SESSION_ENDED", vec![("session", session.to_string())])
        }
        // A cutoff revokes everything issued so far that matches all of the given ids.
        Change::Cutoff { subject, client, device, session, except: spared } => {
            exceptions.extend(spared.families.iter().map(ToString::to_string));
            exceptions.extend(spared.sessions.iter().map(ToString::to_string));
            let fields = [
                ("subject", subject.as_ref().map(ToString::to_string)),
                ("client", client.as_ref().map(ToString::to_string)),
                ("device", device.as_ref().map(ToString::to_string)),
                ("session", session.as_ref().map(ToString::to_string)),
            ];
            ("CUTOFF", fields.into_iter().filter_map(|(name, id)| Some((name, id?))).collect())
        }
        Change::Reauthentication { subject } => {
            ("REAUTHENTICATION", vec![("subject", subject.to_string())])
        }
        Change::AccessTokenRevoked { jti, client } => {
            ("ACCESS_TOKEN_REVOKED", vec![("client", client.to_string()), ("jti", jti.to_string())])
        }
        Change::Suspended { what } => ("SUSPENDED", suspension_target_fields(what)),
        Change::Resumed { what } => ("RESUMED", suspension_target_fields(what)),
        _ => ("OTHER", Vec::new()),
    };

    let mut details: Vec<String> =
        fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
    details.extend(exceptions.iter().map(|name| format!("except={name}")));
    let position = entry.position.to_string();
    let mut output = CliOutput::default()
        .cells([position.clone(), event.to_owned(), details.join(" ")])
        .json("position", position)
        .json("at_unix_ms", entry.at.0)
        .json("event", event);
    for (name, value) in fields {
        output = output.json(name, value);
    }
    output.json_if("except", (!exceptions.is_empty()).then_some(exceptions))
}

/// Returns the output fields that identify the target of a suspension. The list is empty if the
/// whole tenant is suspended.
fn suspension_target_fields(target: &Suspendable) -> Vec<(&'static str, String)> {
    match target {
        Suspendable::Subject(subject) => vec![("subject", subject.to_string())],
        Suspendable::Client(client) => vec![("client", client.to_string())],
        Suspendable::Family(family) => vec![("family", family.to_string())],
        Suspendable::Tenant => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use jeton_client::{Position, SubjectId, UnixMs};

    use super::*;

    #[test]
    fn watched_revocation_is_printed_as_one_line() {
        let subject = SubjectId::new("alice").ok();
        let except = jeton_client::Except::default();
        let cutoff = Change::Cutoff { subject, client: None, device: None, session: None, except };
        let position = Position(1 << 60);
        let at = UnixMs(5);
        let entry = FeedEntry { position, at, until: UnixMs(9), changes: vec![cutoff] };

        let line = format_entry(&entry).remove(0);
        let json = serde_json::to_value(&line).unwrap();
        assert_eq!(json["position"], "1152921504606846976");
        assert_eq!((&json["event"], &json["subject"]), (&"CUTOFF".into(), &"alice".into()));
        assert!(json.get("client").is_none());
        assert_eq!(line.render(Default::default()), "1152921504606846976  CUTOFF  subject=alice\n");
    }
}
