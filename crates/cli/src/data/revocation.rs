//! `jeton revocation`: lists revocations, and shows one with the progress of its sweep.
//!
//! A revocation takes effect at once. The sweep is the background scan that afterwards marks the
//! matching rows as revoked.

mod list;

use clap::Subcommand;
use jeton_client::{Consistency, Error, Position, Refusal, RevocationProgress, SweepProgress};

use crate::data::revoke::exceptions_output;
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::{ConnectionFlags, TenantFlag, TenantScoped};
use jeton_cli_base::output::errors::ReplacementMessage;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::numbers::format_count;
use jeton_cli_base::output::{CliOutput, OutputFormat};

const NOT_FOUND_MESSAGE: &str = "no revocation is kept at this position. Check the tenant, and \
    take a position from jeton revocation list";

/// Works with revocations.
#[derive(Debug, Subcommand)]
pub enum RevocationCommand {
    /// List the revocations of the last 24 hours or more, the newest first.
    List(list::ListArgs),
    /// Show the criteria, the time and the reason of a revocation.
    Show {
        /// The revocation's log position, as `jeton revoke` printed it.
        #[arg(value_name = "POSITION")]
        revocation: u64,
    },
}

/// Runs a `jeton revocation` subcommand and prints its result.
pub async fn run(
    args: TenantScoped<RevocationCommand>,
    format: OutputFormat,
) -> anyhow::Result<Exit> {
    let TenantScoped { connection, tenant, command } = args;
    let report = match command {
        RevocationCommand::List(list_args) => list::list(&list_args, &connection, &tenant).await?,
        RevocationCommand::Show { revocation } => {
            show(Position(revocation), &connection, &tenant).await?
        }
    };
    format.print(&report)?;
    Ok(Exit::Ok)
}

/// Fetches the revocation at `position`. Only a revocation by criteria can be read directly by its
/// position. For any other revocation, such as that of a single family, this function searches the
/// event lists.
async fn show(
    position: Position,
    connection: &ConnectionFlags,
    tenant: &TenantFlag,
) -> anyhow::Result<CliOutput> {
    let client = connect::client(connection).await?;
    let tenant_name = &tenant.tenant;
    let timeout = connection.timeout;

    match client.tenant(tenant_name)?.revocation(position, Consistency::Linearizable, timeout).await
    {
        Err(error @ Error::Refused(Refusal::NotFound)) => {
            let message = match list::find(&client.admin(), tenant_name, position, timeout).await {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => NOT_FOUND_MESSAGE.to_owned(),
                Err(list_error) => format!(
                    "no revocation by criteria is at this position, and the others can't be \
                     listed: {list_error}"
                ),
            };
            Err(anyhow::Error::new(error).context(ReplacementMessage(message.into())))
        }
        result => Ok(output(result?.value)),
    }
}

/// Formats a revocation.
fn output(view: RevocationProgress) -> CliOutput {
    let match_criteria = view.matching;
    let fields = [
        ("subject", match_criteria.subject.map(|id| id.to_string())),
        ("client", match_criteria.client.map(|id| id.to_string())),
        ("device", match_criteria.device.map(|id| id.to_string())),
        ("session", match_criteria.session.map(|id| id.to_string())),
        ("region", match_criteria.region.map(|text| text.to_string())),
        ("ip", match_criteria.ip.map(|range| range.to_string())),
        (
            "created_before_unix_ms",
            match_criteria.created_before.map(|before| before.0.to_string()),
        ),
    ];
    let fields = fields.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let attributes =
        match_criteria.attributes.iter().map(|(name, value)| format!("attribute {name}={value}"));
    let criteria: Vec<String> = fields.chain(attributes).collect();

    // A revocation by subject, client, device or session alone is a cutoff, which has no sweep.
    let state = match &view.sweep {
        None => "CUTOFF",
        Some(SweepProgress { done_at: None, .. }) => "SWEEPING",
        Some(_) => "DONE",
    };
    let description =
        if criteria.is_empty() { "the whole tenant".to_owned() } else { criteria.join(" ") };

    CliOutput::default()
        .labelled("revocation", "position", view.revocation.to_string())
        .time("at_unix_ms", "time", view.at.0)
        .json("state", state)
        .rows(view.sweep.as_ref().map(|_| ("state", state.to_owned())))
        .row("criteria", description)
        .field_if("reason", view.reason.as_deref())
        .json("criteria", criteria)
        .and(exceptions_output(&view.kept))
        .and(view.sweep.map(sweep_output).unwrap_or_default())
        .legend(&[("looked at", "and state show how far the nodes have tidied up afterwards")])
        .note("All that matched ended at that time. jeton why USER shows a user's logins.")
}

fn sweep_output(sweep: SweepProgress) -> CliOutput {
    let SweepProgress { looked: rows_scanned, rows_estimate, families, sessions, done_at } = sweep;
    let estimate_suffix = if done_at.is_none() && rows_scanned < rows_estimate {
        format!(" of about {rows_estimate}")
    } else {
        String::new()
    };

    let progress = CliOutput::default()
        .row("looked at", format!("{rows_scanned} rows{estimate_suffix}"))
        .row(
            "marked",
            format!("{}, {}", format_count(families, "login"), format_count(sessions, "session")),
        )
        .json("rows_looked_at", rows_scanned)
        .json("rows_estimate", rows_estimate)
        .json("families_marked", families)
        .json("sessions_marked", sessions)
        .json_if("done_at_unix_ms", done_at.map(|at| at.0));
    CliOutput::default().part("sweep", progress)
}
