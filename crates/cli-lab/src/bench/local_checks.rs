//! `jeton bench local-checks`: compares the latency of calls at every node with local checks on and
//! off. With local checks, a node answers whether a token or session is active from its own state
//! without contacting the leader.

mod calls;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use futures::future::try_join;
use jeton_client::Tenant;
use jeton_harness::chaos::wait_for_level;
use jeton_nodes::cluster::Cluster;
use jeton_nodes::distances::RoundTrips;
use tokio::time::{Instant, sleep};

use super::nodes::{self, NodesArgs, STEP_TIMEOUT, TENANT};
use super::regions::{WARMUP, best_leader_index, make_leader, percentile};
use super::report::micros;
use calls::Call;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, Json, OutputFormat, print_stderr};

/// How long an isolated follower is polled.
const ISOLATED_POLL_DURATION: Duration = WARMUP;
/// The sequence number for which [`calls::check`] checks the access token, and not the session.
const ACCESS_TOKEN_CHECK: u32 = 0;

/// The arguments of `jeton bench local-checks`.
#[derive(Debug, Clone, Args)]
pub struct LocalChecksArgs {
    /// The voters.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// The round trips between the regions 1–2, 1–3, 2–3, 1–4 and so on, in milliseconds. Each
    /// region beyond --nodes gets a learner. Default: one data centre.
    #[arg(long, value_name = "MS,…")]
    pub round_trips: Option<RoundTrips>,
    /// Checks per second at each node. Default: one check after the other, at one node at a time.
    #[arg(long, value_name = "PER_SECOND")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub rate: Option<u32>,
    /// How long checks are measured in each round and setting, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 4)]
    #[arg(value_parser = clap::value_parser!(u64).range(2..=60))]
    pub seconds: u64,
    /// Number of rounds. Each measures once without local checks, and once with them.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=99))]
    pub turns: u8,
}

/// The latencies at each node, keyed by the call and whether local checks were on.
type Latencies = BTreeMap<(Call, bool), Vec<Vec<Duration>>>;

/// Runs the benchmark.
pub async fn run(args: LocalChecksArgs, format: OutputFormat) -> Result<Exit> {
    let (mut cluster, leader) = start(&args).await?;
    let node_tenants = cluster.pinned_clients()?.into_iter().map(|node| node.tenant(TENANT));
    let tenants = node_tenants.collect::<Result<Vec<_>, _>>()?;
    let admin = cluster.client(leader)?.admin();

    let mut latencies = Latencies::new();
    // Alternate between local checks off and on, so that other load on the machine affects both
    // results equally.
    for is_local in [false, true].repeat(args.turns.into()) {
        if is_local {
            admin.enable_local_checks(&[], &[], STEP_TIMEOUT).await?;
        } else {
            admin.disable_local_checks(STEP_TIMEOUT).await?;
        }
        print_stderr(if is_local {
            "a turn with local checks"
        } else {
            "a turn without local checks"
        });
        sleep(WARMUP).await;

        let checks =
            calls::time_checks(&tenants, args.rate, Duration::from_secs(args.seconds)).await?;
        let logins = calls::time_logins(&tenants).await?;
        for (node, (checks, logins)) in checks.into_iter().zip(logins).enumerate() {
            for (call, latency) in checks.into_iter().chain(logins) {
                let per_node =
                    latencies.entry((call, is_local)).or_insert(vec![Vec::new(); tenants.len()]);
                per_node[node].push(latency);
            }
        }
    }

    // The last round has left local checks on, which the partition measurement below relies on.
    let mut output = latency_table(latencies, tenants.len())
        .json("leader_node", leader + 1)
        .note(format!("\nMedians and 99th percentiles in ms; node {} leads.", leader + 1));

    // Measure partitions only if the network between the nodes is simulated, and a majority remains
    // after one voter is isolated.
    let voters = usize::from(args.nodes.nodes);
    if args.round_trips.is_some() && voters >= 3 {
        output =
            output.and(measure_follower_partitions(&cluster, &tenants[..voters], leader).await?);
    }

    nodes::stop(&mut cluster).await?;
    format.print(&output)?;
    Ok(Exit::Ok)
}

/// Starts the voters and the learners. Returns the cluster and the index of its leader.
async fn start(args: &LocalChecksArgs) -> Result<(Cluster, usize)> {
    let mut cluster = args.nodes.start_with_latency(args.round_trips.clone()).await?;
    let leader = args
        .round_trips
        .as_ref()
        .map_or(0, |round_trip_times| best_leader_index(round_trip_times, cluster.len()));
    let tenants = nodes::connect_tenants(&cluster, 1, |config| config).await?;
    calls::log_in(&tenants[0]).await?;
    drop(tenants);
    wait_for_level(&cluster).await?;
    make_leader(&cluster, leader).await?;

    // Add a learner for each region that has no voter.
    while cluster.len() < args.round_trips.as_ref().map_or(0, RoundTrips::regions) {
        let learner = cluster.grow()?;
        sleep(WARMUP).await;
        let address = cluster.peer_address(learner);
        let as_voter = false;
        cluster.client(leader)?.admin().add_member(&address, as_voter, STEP_TIMEOUT).await?;
        cluster.wait_ready(STEP_TIMEOUT).await?;
    }
    Ok((cluster, leader))
}

/// Isolates each follower in turn. Measures how long the follower still reports a token as active,
/// and how long logouts at the other voters take in the meantime.
async fn measure_follower_partitions(
    cluster: &Cluster,
    voters: &[Tenant],
    leader: usize,
) -> Result<CliOutput> {
    let mut longest_serving = Duration::ZERO;
    let mut slowest_logout = Duration::ZERO;
    for follower in (0..voters.len()).filter(|node| *node != leader) {
        print_stderr(&format!("node {} is cut off", follower + 1));
        cluster.cut_off(Some(follower))?;

        let checks = async { Ok(time_until_last_success(&voters[follower]).await) };
        let other_voters = [&voters[..follower], &voters[follower + 1..]].concat();
        let (last_success, logins) = try_join(checks, calls::time_logins(&other_voters)).await?;
        longest_serving = longest_serving.max(last_success);
        for (call, latency) in logins.concat() {
            if call == Call::LogOut {
                slowest_logout = slowest_logout.max(latency);
            }
        }

        // Heal the partition, and wait until the follower serves again.
        cluster.cut_off(None)?;
        calls::check(&voters[follower], ACCESS_TOKEN_CHECK, STEP_TIMEOUT).await?;
        sleep(WARMUP).await;
    }

    Ok(CliOutput::default()
        .json("cut_off_answers_us", micros(longest_serving))
        .json("cut_off_logout_max_us", micros(slowest_logout))
        .note(format!(
            "A follower that was cut off said \"active\" for at most {} ms. Logouts at the other \
             voters then took at most {} ms.",
            longest_serving.as_millis(),
            slowest_logout.as_millis()
        )))
}

/// Polls an isolated follower, and returns how long it still reported the token as active.
async fn time_until_last_success(follower: &Tenant) -> Duration {
    let check_timeout = ISOLATED_POLL_DURATION / 10;
    let started_at = Instant::now();
    let mut last_success = Duration::ZERO;
    while started_at.elapsed() < ISOLATED_POLL_DURATION {
        if calls::check(follower, ACCESS_TOKEN_CHECK, check_timeout).await.is_ok() {
            last_success = started_at.elapsed();
        }
        sleep(Duration::from_millis(1)).await;
    }
    last_success
}

/// Formats a row for each call and setting, and a column for each node.
fn latency_table(latencies: Latencies, nodes: usize) -> CliOutput {
    let headings = ["CALL", "LOCAL"].map(str::to_owned).into_iter();
    let mut output =
        CliOutput::default().cells(headings.chain((1..=nodes).map(|node| format!("NODE {node}"))));

    let mut rows = Vec::new();
    for ((call, is_local), per_node) in latencies {
        let mut cells =
            vec![call.name().to_owned(), if is_local { "on" } else { "off" }.to_owned()];
        for (node, mut latencies) in (1_usize..).zip(per_node) {
            latencies.sort_unstable();
            let [p50, p99] = [50, 99].map(|percent| micros(percentile(&latencies, percent)));
            let decimal_places = if p50 < 10_000 { 2 } else { 0 };
            cells.push(format!(
                "{:.decimal_places$} ({:.decimal_places$})",
                p50 as f64 / 1e3,
                p99 as f64 / 1e3
            ));
            let row = CliOutput::default().json("call", call.name()).json("local_checks", is_local);
            rows.push(row.json("node", node).json("p50_us", p50).json("p99_us", p99));
        }
        output = output.cells(cells);
    }

    output.json("calls", rows.into_iter().collect::<Json>())
}
