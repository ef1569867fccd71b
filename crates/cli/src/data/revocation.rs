//! `jeton revocation`: lists revocations, and shows one with the progress of its sweep.

mod list;

use clap::Subcommand;
use jeton_client::{Consistency, Error, Position, Refusal, RevocationProgress, SweepProgress};

use crate::data::revoke::exceptions_printout;
use crate::input::connect;
use crate::input::flags::InTenant;
use crate::output::errors::ReplacementMessage;
use crate::output::exit::Exit;
use crate::output::numbers::counted;
use crate::output::{Format, Printout};

const NO_CRITERIA: &str = "no revocation by criteria, such as a user or an app, is kept at this \
    position. For the end of one login or session, see jeton revocation list or jeton why USER";

/// Works with revocations.
#[derive(Debug, Subcommand)]
pub enum RevocationCommand {
    /// List the revocations of the last 24 hours or more, the newest first.
    List(list::ListArgs),
    /// Show what was revoked, and the progress of the sweep that marks it.
    Show {
        /// The position that `jeton revoke` printed.
        #[arg(value_name = "POSITION")]
        revocation: u64,
    },
}

/// Runs the command.
pub async fn run(args: InTenant<RevocationCommand>, format: Format) -> anyhow::Result<Exit> {
    let InTenant { connection, tenant, command } = args;
    format.print(&match command {
        RevocationCommand::List(asked) => list::list(&asked, &connection, &tenant).await?,
        RevocationCommand::Show { revocation } => {
            let tenant = connect::tenant(&connection, &tenant).await?;
            let (revocation, newest) = (Position(revocation), Consistency::Linearizable);
            match tenant.revocation(revocation, newest, connection.timeout).await {
                Err(error @ Error::Refused(Refusal::NotFound)) => {
                    return Err(
                        anyhow::Error::new(error).context(ReplacementMessage(NO_CRITERIA.into()))
                    );
                }
                found => printout(found?.value),
            }
        }
    })?;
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
        .json("state", state)
        .row("state", if view.sweep.is_some() { state } else { "DONE" })
        .row("criteria", in_words)
        .fact_if("reason", view.reason.as_deref())
        .json("criteria", criteria)
        .and(exceptions_printout(&view.kept))
        .and(view.sweep.map(sweep).unwrap_or_default())
        .note("It has been in full force since it was made.")
}

fn sweep(sweep: SweepProgress) -> Printout {
    let SweepProgress { looked, rows_estimate, families, sessions, done_at } = sweep;
    let about = match rows_estimate {
        0 => String::new(),
        rows => format!(" of about {rows}"),
    };
    let progress = Printout::default()
        .row("looked at", format!("{looked} rows{about}"))
        .row("marked", format!("{}, {}", counted(families, "login"), counted(sessions, "session")))
        .json("rows_looked_at", looked)
        .json("rows_estimate", rows_estimate)
        .json("families_marked", families)
        .json("sessions_marked", sessions)
        .json_if("done_at_unix_ms", done_at.map(|at| at.0));
    Printout::default().part("sweep", progress)
}
