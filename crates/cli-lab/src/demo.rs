//! `jeton demo`: puts three real nodes under load, kills the leader, and checks that nothing was
//! lost.
//!
//! Each node is a process of the running `jeton` binary. Progress goes to standard error, and the
//! result to standard output.

mod report;
pub(crate) mod view;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use jeton_client::Client;
use jeton_harness::recorder::Recorder;
use jeton_harness::workload::{Drill, DrillProgress, Plan};
use jeton_nodes::cluster::{Cluster, ClusterSpec, fetch_status};
use parking_lot::Mutex;

use jeton_cli_base::input::parse::{combine_lists, setting};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::CommandFuture;
use jeton_cli_base::runtime::interrupt::unless_interrupted;
use report::{is_ok, output};
use view::{NodeLine, ProgressDisplay};

/// Timeout for the three nodes to form a cluster.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the demo may run beyond `--seconds` while it waits for a kind of event, such as a token
/// theft, that has not happened yet. Slow machines need the extra time.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum number of violations to print.
const PRINTED_VIOLATIONS_MAX: usize = 20;

const HELP: &str = "\
Users of two tenants rotate refresh tokens through all three nodes. Now and then, 100 callers
present one token at once, answers are lost and requested again, thieves present used tokens, and
users are logged out while they rotate. Many processes of a client, and thieves, redeem the same
codes. Callers compete for locks. A resource server keeps a local view of revocations. Halfway, the
leader is killed with SIGKILL, and restarted. Then this is checked on every node:

  every acknowledged rotation and revocation holds on every node
  every token has one successor
  every theft was detected, and no family was revoked by mistake
  every authorization code created one token family, and a reused code revoked its family
  no lock had two holders at once, fencing tokens only grew, and stale ones were refused
  the local view accepted no token that it knew to be revoked
  all three nodes have the same state digest at the same log position

Exit codes: 0 if all of this holds, 1 if not, 3 if the demo itself failed.";

/// The arguments of `jeton demo`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct DemoArgs {
    /// How long the users are active, in seconds. Thefts of tokens need some time to happen.
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u64).range(5..=86_400))]
    pub seconds: u64,
    /// The seed of every random choice. It is printed if something was wrong. Default: random.
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// Use TLS, between the nodes and between users and nodes.
    #[arg(long)]
    pub tls: bool,
    /// Keep the data and logs of the nodes, and print where they are.
    #[arg(long)]
    pub keep: bool,
    /// A setting for all nodes, by its name in the configuration; may be repeated. For a single
    /// node, put its number first: `2:state_engine=sled`.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
    /// Number of users. Half of them are in each tenant.
    #[arg(long, value_name = "COUNT", default_value_t = 400)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=100_000))]
    pub users: u32,
    /// Number of families of refresh tokens, distributed over the users.
    #[arg(long, value_name = "COUNT", default_value_t = 3_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=1_000_000))]
    pub families: u32,
    /// Number of concurrent callers, excluding the bursts in which many callers present one token.
    #[arg(long, value_name = "COUNT", default_value_t = 64)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub callers: u32,
}

/// Runs the command.
pub fn run(args: DemoArgs, format: OutputFormat) -> CommandFuture<'static> {
    Box::pin(demonstrate(args, format))
}

async fn demonstrate(args: DemoArgs, format: OutputFormat) -> anyhow::Result<Exit> {
    let seed = match args.seed {
        Some(seed) => seed,
        None => random_seed()?,
    };
    let progress_display = Arc::new(Mutex::new(ProgressDisplay::new()));
    let result = unless_interrupted(run_drill(&args, seed, &progress_display)).await;
    progress_display.lock().finish();
    let drill = result.with_context(|| format!("the demo failed (--seed {seed})"))?;

    let ok = is_ok(&drill);
    if !ok {
        for violation in drill.verdict.violations.iter().take(PRINTED_VIOLATIONS_MAX) {
            print_stderr(&violation.to_string());
        }
        match drill.verdict.violations.len() {
            0 => print_stderr("the run was too short for all situations: give it more --seconds"),
            count => print_stderr(&format!("{count} violations; run it again with --seed {seed}")),
        }
    }

    format.print(&output(&drill))?;
    Ok(if ok { Exit::Ok } else { Exit::Refused })
}

/// Starts three nodes and runs the drill: applies load, kills and restarts the leader, and verifies
/// the recorded history. The returned `Drill` holds the results.
async fn run_drill(
    args: &DemoArgs,
    seed: u64,
    progress_display: &Arc<Mutex<ProgressDisplay>>,
) -> anyhow::Result<Drill> {
    let print_event = |message: &str| progress_display.lock().print_event(message);
    let binary = std::env::current_exe().context("can't find this program")?;
    let settings = combine_lists(&args.settings);
    let spec = ClusterSpec { tls: args.tls, settings, ..ClusterSpec::new(binary, 3) };
    let mut cluster = Cluster::start(spec)?;
    if args.keep {
        cluster.keep()?;
    }

    if cfg!(debug_assertions) {
        print_event("this build is not optimized; for speed: cargo run --release -- demo");
    }
    print_event(&format!("three nodes start, data in {}", cluster.dir().display()));
    cluster.wait_ready(READY_TIMEOUT).await?;
    let leader = cluster.leader(READY_TIMEOUT).await?;
    print_event(&format!("the cluster is formed, {} leads", cluster.name(leader)));

    let recorder = Recorder::default();
    let node_names = (0..cluster.len()).map(|node| cluster.name(node).to_owned()).collect();
    let display_task = tokio::spawn(update_progress_display(
        Arc::clone(progress_display),
        recorder.clone(),
        node_names,
        cluster.pinned_clients()?,
    ));

    let plan = Plan {
        seed,
        duration: Duration::from_secs(args.seconds),
        coverage_timeout: EXTRA_TIME_MAX,
        users: args.users as usize,
        families: args.families as usize,
        callers: args.callers as usize,
        ..Plan::default()
    };
    let drill =
        Drill::run(plan, &mut cluster, recorder, |event| print_event(&describe(&event))).await;

    display_task.abort();
    progress_display.lock().finish();

    let drill = drill?;
    cluster.stop_all(Duration::from_secs(20)).await?;
    if args.keep {
        print_event(&format!("kept: {}", cluster.dir().display()));
    }
    Ok(drill)
}

/// Polls the nodes' status and updates the progress display, until the task is aborted.
async fn update_progress_display(
    progress_display: Arc<Mutex<ProgressDisplay>>,
    recorder: Recorder,
    node_names: Vec<String>,
    clients: Vec<Client>,
) {
    let mut tick = tokio::time::interval(progress_display.lock().update_interval());
    loop {
        tick.tick().await;
        let statuses = futures::future::join_all(clients.iter().map(fetch_status)).await;
        let nodes: Vec<NodeLine> = node_names
            .iter()
            .zip(statuses)
            .map(|(name, status)| match status {
                Ok(status) => NodeLine {
                    name: name.clone(),
                    role: if status.leader_id == Some(status.node_id) {
                        "leader"
                    } else {
                        "follower"
                    },
                    applied: Some(status.applied_index),
                },
                Err(_) => NodeLine { name: name.clone(), role: "down", applied: None },
            })
            .collect();
        progress_display.lock().update(recorder.totals(), &nodes);
    }
}

fn describe(event: &DrillProgress) -> String {
    match event {
        DrillProgress::Ready { families, took } => {
            format!("{families} families were created in {:.1} s", took.as_secs_f64())
        }
        DrillProgress::Killed { node } => format!("{node} leads: SIGKILL"),
        DrillProgress::Recovered { node, unavailable } => format!(
            "{node} serves again; the longest time without a successful write was {} ms",
            unavailable.as_millis()
        ),
        DrillProgress::Surveying { families } => {
            format!("the load has ended: checking {families} families on every node")
        }
    }
}

/// Returns a random seed.
pub(crate) fn random_seed() -> anyhow::Result<u64> {
    // Use only 32 bits, so that the seed is short enough to type.
    Ok(u64::from(getrandom::u32().map_err(|error| anyhow::anyhow!("no randomness: {error}"))?))
}
