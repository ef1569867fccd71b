//! `jeton bench regions`: measures calls from each region of a cluster whose nodes are far apart.
//!
//! Simulated users arrive at random times, and each makes one call of every kind at its region's
//! node. Arrivals don't wait for earlier responses (open loop), so a stall shows in the latency of
//! every call that it delays.

mod outage;
mod visit;

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use futures::future::try_join_all;
use jeton_client::Client;
use jeton_nodes::cluster::Cluster;
use jeton_nodes::distances::RoundTrips;
use tokio::time::{Instant, sleep, sleep_until};

use super::nodes::{self, NodesArgs, STEP_TIMEOUT, TENANT};
use super::report::micros;
use crate::demo::random_seed;
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{CliOutput, Json, OutputFormat, print_stderr};
use visit::{CALLS, RegionClients};

/// How long to wait before measuring, so that the nodes can determine their round-trip times and
/// open their streams.
pub(super) const WARMUP: Duration = Duration::from_secs(2);

/// The arguments of `jeton bench regions`.
#[derive(Debug, Clone, Args)]
pub struct RegionsArgs {
    /// The nodes.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// The round trips between the regions 1–2, 1–3, 2–3, 1–4 and so on, in milliseconds. Nodes
    /// take the regions in turn, so five nodes in three regions are 2 + 2 + 1.
    #[arg(long, value_name = "MS,…", default_value = "65,80,140")]
    pub round_trips: RoundTrips,
    /// The region of the leader. Default: the region with the lowest total latency, to which the
    /// leader would move by itself.
    #[arg(long, value_name = "REGION", value_parser = clap::value_parser!(u8).range(1..))]
    pub leader: Option<u8>,
    /// Calls per second in each region.
    #[arg(long, value_name = "PER_SECOND", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=2_000))]
    pub rate: u32,
    /// How long new users keep arriving, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 15)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Afterwards, freeze the nodes of the leader's region this many times, and measure how long
    /// calls in the other regions wait.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub outages: u8,
}

/// Runs the benchmark.
pub async fn run(args: RegionsArgs, format: OutputFormat) -> Result<Exit> {
    let round_trips = &args.round_trips;
    let node_count = usize::from(args.nodes.nodes);
    // Nodes are assigned to regions round-robin, so a region's zero-based index is also the index
    // of its first node. `leader` serves as both.
    let leader = match args.leader {
        Some(region) => usize::from(region) - 1,
        None => best_leader_index(round_trips, node_count),
    };
    validate_args(&args, leader)?;

    let mut cluster = args.nodes.start_with_latency(Some(round_trips.clone())).await?;
    // Create the tenant, and discard the returned connection: each region connects with its own
    // client.
    nodes::connect_tenants(&cluster, 1, |config| config).await?;
    make_leader(&cluster, leader).await?;

    let regions = (0..round_trips.regions()).map(|node| RegionClients::new(&cluster, node));
    let regions = regions.collect::<Result<Vec<RegionClients>>>()?;
    let measure = |time| {
        try_join_all(regions.iter().map(move |region| simulate_users(region, args.rate, time)))
    };
    measure(WARMUP).await?;
    let latencies = measure(Duration::from_secs(args.seconds)).await?;

    let mut output = latency_table(&latencies).json("leader_region", leader + 1);
    output = output
        .note(format!("\nMedians and 99th percentiles; the leader is in region {}.", leader + 1));

    if args.outages > 0 {
        print_stderr(&format!("the leader's region falls silent {} times", args.outages));
        output =
            outage::measure(&mut cluster, round_trips, leader, args.outages).await?.add_to(output);
    }

    nodes::stop(&mut cluster).await?;
    format.print(&output)?;
    Ok(Exit::Ok)
}

/// Checks that the nodes, the regions and the index of the leader fit together.
fn validate_args(args: &RegionsArgs, leader: usize) -> Result<()> {
    let node_count = usize::from(args.nodes.nodes);
    let regions = args.round_trips.regions();
    if node_count < regions {
        let problem = format!("--nodes must be at least {regions}: one for each region");
        return Err(UsageError::error(problem));
    }
    if leader >= regions {
        return Err(UsageError::error(format!("--leader must be a region from 1 to {regions}")));
    }

    let frozen_nodes = outage::leader_region_nodes(&args.round_trips, node_count, leader);
    if args.outages > 0 && frozen_nodes.len() * 2 >= node_count {
        let problem = "--outages needs a majority of the nodes outside the leader's region";
        return Err(UsageError::error(problem));
    }
    Ok(())
}

/// Returns the index of the node that, as leader, minimizes the total latency of calls at all
/// nodes. The lowest index wins a tie.
pub(super) fn best_leader_index(trips: &RoundTrips, nodes: usize) -> usize {
    let total_latency = |leader: &usize| {
        let mut round_trips: Vec<Duration> =
            (0..nodes).map(|node| trips.between(*leader, node)).collect();
        round_trips.sort_unstable();
        // A call's latency is the longer of two round trips: between its node and the leader, and
        // between the leader and a majority of the nodes.
        let to_majority = round_trips[nodes / 2];
        round_trips.iter().map(|trip| to_majority.max(*trip)).sum::<Duration>()
    };
    (0..nodes).min_by_key(total_latency).unwrap_or_default()
}

/// Makes a node the leader.
pub(super) async fn make_leader(cluster: &Cluster, node: usize) -> Result<()> {
    let id = cluster.status(node).await?.node_id;
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let leader: &Client = cluster.client(cluster.leader(STEP_TIMEOUT).await?)?;
        // A leadership transfer fails until the target node has caught up, so it is retried.
        let transfer_result = leader.admin().transfer_leader(Some(id), STEP_TIMEOUT / 10).await;
        if transfer_result.is_ok() && cluster.leader(STEP_TIMEOUT).await? == node {
            return Ok(());
        }

        ensure!(
            Instant::now() < deadline,
            "{} does not become the leader: {transfer_result:?}",
            cluster.name(node)
        );
        sleep(Duration::from_millis(100)).await;
    }
}

/// Simulates users for `duration`. Returns the sorted latencies of each kind of call.
async fn simulate_users(
    region: &RegionClients,
    rate: u32,
    duration: Duration,
) -> Result<Vec<Vec<Duration>>> {
    let started_at = Instant::now();
    // `rate` counts calls, and each user makes all `CALLS`, so divide to get the number of users.
    let user_count = (duration * rate).as_secs().div_ceil(CALLS.len() as u64);
    let visits = (0..user_count).map(async |_| {
        let random = random_seed()?;
        // Each simulated user arrives at a random time during the run.
        sleep_until(started_at + duration / 10_000 * (random % 10_000) as u32).await;
        region.simulate_user(&format!("{TENANT}-{random}-{}", random_seed()?)).await
    });
    let visits = try_join_all(visits).await?;

    let call_latencies = |call: usize| {
        let mut times: Vec<Duration> = visits.iter().map(|visit| visit[call]).collect();
        times.sort_unstable();
        times
    };
    Ok((0..CALLS.len()).map(call_latencies).collect())
}

/// Returns a percentile of `times`, which must be sorted.
pub(super) fn percentile(times: &[Duration], percent: usize) -> Duration {
    times.get(times.len() * percent / 100).copied().unwrap_or_default()
}

/// Formats a row for each kind of call, and a column for each region. `regions[region][call]` holds
/// the sorted latencies of one kind of call.
fn latency_table(regions: &[Vec<Vec<Duration>>]) -> CliOutput {
    let headings = (1..=regions.len()).map(|region| format!("REGION {region}"));
    let mut output = CliOutput::default().cells(["CALL".to_owned()].into_iter().chain(headings));

    let mut calls = Vec::new();
    for (call, name) in CALLS.into_iter().enumerate() {
        let mut cells = vec![name.to_owned()];
        for (index, region) in regions.iter().enumerate() {
            let p50 = percentile(&region[call], 50);
            let p99 = percentile(&region[call], 99);
            cells.push(format!("{} ms ({})", p50.as_millis(), p99.as_millis()));
            let row = CliOutput::default().json("call", name).json("region", index + 1);
            calls.push(row.json("p50_us", micros(p50)).json("p99_us", micros(p99)));
        }
        output = output.cells(cells);
    }

    output.json("calls", calls.into_iter().collect::<Json>())
}
