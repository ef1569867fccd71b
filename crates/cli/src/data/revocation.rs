//! `jeton revocation show`: shows a revocation and the progress of its sweep.

use clap::{Args, Subcommand};
use jeton_client::{Consistency, Position, RevocationProgress, SweepProgress};

use crate::data::revoke::exceptions_printout;
use crate::input::connect;
use crate::input::flags::{Connection, TenantFlag};
use crate::output::exit::Exit;
use crate::output::{Format, Printout};

/// The arguments of `jeton revocation`.
#[derive(Debug, Args)]
pub struct RevocationArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: RevocationCommand,
}

/// Works with a revocation.
#[derive(Debug, Subcommand)]
pub enum RevocationCommand {
    /// Show what was revoked, and the progress of the sweep that marks it.
    Show(ShowArgs),
}

/// The arguments of `jeton revocation show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: Connection,
    /// The tenant.
    #[command(flatten)]
    pub tenant: TenantFlag,
    /// The position that `jeton revoke` printed.
    #[arg(value_name = "POSITION")]
    pub revocation: u64,
}

/// Runs the command.
pub async fn run(args: RevocationArgs, format: Format) -> anyhow::Result<Exit> {
    let RevocationCommand::Show(args) = args.command;
    let tenant = connect::tenant(&args.connection, &args.tenant).await?;
    let (revocation, timeout) = (Position(args.revocation), args.connection.timeout);
    let read = tenant.revocation(revocation, Consistency::Linearizable, timeout).await?;
    format.print(&printout(read.value))?;
    Ok(Exit::Ok)
}

/// Formats a revocation.
fn printout(view: RevocationProgress) -> Printout {
    let it = view.matching;
    let named = [
        ("subject", it.subject.map(|id| id.to_string())),
        ("client", it.client.map(|id| id.to_string())),
        ("device", it.device.map(|id| id.to_string())),
        ("session", it.session.map(|id| id.to_string())),
        ("region", it.region.map(|text| text.to_string())),
        ("ip", it.ip.map(|range| range.to_string())),
        ("created_before_unix_ms", it.created_before.map(|before| before.0.to_string())),
    ];
    let named = named.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let attributes = it.attributes.iter().map(|(name, value)| format!("attribute {name}={value}"));
    let criteria: Vec<String> = named.chain(attributes).collect();
    let state = match &view.sweep {
        None => "CUTOFF",
        Some(SweepProgress { done_at: None, .. }) => "SWEEPING",
        Some(_) => "DONE",
    };
    let in_words = match criteria.is_empty() {
        true => "the whole tenant".to_owned(),
        false => criteria.join(" "),
    };
    Printout::default()
        .fact("revocation", view.revocation.to_string())
        .json("at_unix_ms", view.at.0)
        .fact("state", state)
        .row("criteria", in_words)
        .fact_if("reason", view.reason.as_deref())
        .json("criteria", criteria)
        .and(exceptions_printout(&view.kept))
        .and(view.sweep.map(sweep).unwrap_or_default())
        .note("In force since its position, whatever the sweep has marked.")
}

fn sweep(sweep: SweepProgress) -> Printout {
    let SweepProgress { looked, rows_estimate, families, sessions, done_at } = sweep;
    let about = match rows_estimate {
        0 => String::new(),
        rows => format!(" of about {rows}"),
    };
    let progress = Printout::default()
        .row("looked at", format!("{looked} rows{about}"))
        .row("marked", format!("{families} families, {sessions} sessions"))
        .json("rows_looked_at", looked)
        .json("rows_estimate", rows_estimate)
        .json("families_marked", families)
        .json("sessions_marked", sessions)
        .json_if("done_at_unix_ms", done_at.map(|at| at.0));
    Printout::default().part("sweep", progress)
}
