//! `jeton bench cluster`: rotates refresh tokens on a running cluster, at steady rates.
//!
//! The benchmark uses a dedicated tenant, and revokes its families at the end. After an interrupted
//! run, the families expire within an hour.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use jeton_client::admin::SettingsChange;
use jeton_client::{Client, Cut, NewFamily, Reach};

use super::meter::Nodes;
use super::nodes::STEP_TIMEOUT;
use super::operations::Caller;
use super::operations::report::{LoadReport, LoadStepResult};
use super::operations::rotate::{self, Family};
use super::report::LoadSummary;
use super::{fill, load};
use jeton_cli_base::input::connect;
use jeton_cli_base::input::flags::ConnectionFlags;
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::{Exit, UsageError};

/// The tenant of the benchmark. All its token families are revoked at the end, so nobody else may
/// use it.
const TENANT: &str = "jeton-bench";
/// How long the load runs before each measurement.
const WARMUP: Duration = Duration::from_secs(1);

/// The arguments of `jeton bench cluster`.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// How to reach the cluster.
    #[command(flatten)]
    pub connection: ConnectionFlags,
    /// Rotations per second, at even intervals. With several numbers, each is measured in a step of
    /// its own.
    #[arg(long, value_name = "PER_SECOND,…", value_delimiter = ',', default_value = "100,500")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: Vec<u32>,
    /// Number of callers, each of which waits for one answer at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 64)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub in_flight: u32,
    /// How long each step is measured, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// Number of families that are used in turn, at least one for each caller.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub families: u32,
}

/// One client for each member of an existing cluster.
// The benchmark reads each node's status through its client, to measure resource usage.
struct RemoteNodes(Vec<Client>);

impl RemoteNodes {
    /// Connects to every member separately.
    async fn connect(connection: &ConnectionFlags, client: &Client) -> Result<Self> {
        let mut clients = Vec::new();
        for member in client.admin().status(STEP_TIMEOUT).await?.members {
            let member_connection = connection.with_endpoint(&member.client_address);
            let node_client =
                Client::connect(connect::config(&member_connection)?.reach(Reach::Configured))
                    .await;
            clients.push(
                node_client
                    .with_context(|| format!("{} can't be reached", member.client_address))?,
            );
        }
        Ok(Self(clients))
    }
}

impl Nodes for RemoteNodes {
    fn clients(&self) -> Result<Vec<Client>> {
        Ok(self.0.clone())
    }

    /// Remote processes can't be inspected, so the meter reads the CPU time from their status.
    fn cpu_time(&self) -> Option<Duration> {
        None
    }
}

/// Runs the benchmark.
pub async fn run(args: ClusterArgs, format: OutputFormat) -> Result<Exit> {
    let ClusterArgs { connection, rate: rates, in_flight, seconds, families } = args;
    if in_flight > families {
        return Err(UsageError::error(
            "--families must be at least --in-flight: one for each caller",
        ));
    }

    let client = Client::connect(connect::config(&connection)?.prefer_leader(true)).await?;
    let nodes = RemoteNodes::connect(&connection, &client).await?;

    let creation = client.admin().create_tenant(TENANT, no_rotation_limit(), STEP_TIMEOUT).await;
    if creation.is_err() {
        // Creating the tenant probably failed because an earlier run created it, so update its
        // settings. If the cause was something else, the update fails too, and reports the error.
        client.admin().set_tenant(TENANT, None, no_rotation_limit(), STEP_TIMEOUT).await?;
    }

    let tenants = [client.tenant(TENANT)?];
    let fill_result =
        fill::create_families(&tenants, families, in_flight, None, short_lived_family).await?;

    let mut families_to_rotate = Family::from_fill(fill_result);
    let mut steps = Vec::new();
    for rate in rates.into_iter().map(Some) {
        let callers = Caller::distribute(&tenants, families_to_rotate, in_flight);
        let duration = Duration::from_secs(seconds);
        let (callers, measurement) = load::measure(&nodes, callers, WARMUP, duration, rate).await?;
        families_to_rotate = Caller::gather(callers);
        steps.push(LoadStepResult { in_flight, rate, figures: LoadSummary::new(&measurement) });
    }

    // Verify the results, and then clean up.
    rotate::verify_generations(&tenants, families_to_rotate, None).await?;
    let cutoff = Cut::of_whole_tenant().reason("the benchmark has ended");
    tenants[0].revoke_where(cutoff, STEP_TIMEOUT).await?;

    let durability_note = format!("that of the {} running nodes", nodes.0.len());
    let item_count = ("families", families);
    LoadReport {
        operation_name: "rotations",
        steps,
        durability: durability_note,
        item_count,
        footprint: None,
    }
    .print(format, None)
}

/// Returns the tenant setting that disables the rate limit for rotations: 0 means unlimited.
fn no_rotation_limit() -> SettingsChange {
    SettingsChange::new().rotations_per_s(0)
}

fn short_lived_family(number: u32) -> NewFamily {
    fill::default_family(number).lifetime(Duration::from_secs(3_600))
}
