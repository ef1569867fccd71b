//! Kills the leader, or all nodes at once, under load. No acknowledged write may be lost, no
//! request may take effect twice, and all replicas must stay equal.
//!
//! For a soak test, set `JETON_DRILL_SECONDS=600 JETON_DRILL_SEED=7`.

use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_harness::recorder::Recorder;
use jeton_harness::workload::{Drill, Kill, Plan};
use jeton_nodes::cluster::{Cluster, ClusterSpec};

use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, binary};

/// Runs the workload and the node kills of `plan` on a new cluster, and checks the results. Two
/// nodes use the native storage engine and one uses sled. So if the nodes' state digests are equal,
/// both engines have produced the same state.
async fn run_drill(plan: Plan, flags: &[&str]) -> Result<()> {
    let mut spec = ClusterSpec::small(binary()?, 3);
    spec.flags = flags.iter().map(Into::into).collect();
    spec.settings = vec![("1:state_engine".into(), "sled".into())];
    let mut cluster = Cluster::start(spec)?;
    cluster.wait_ready(STARTUP_TIMEOUT).await?;

    let seed = plan.seed;
    let drill = Drill::run(plan, &mut cluster, Recorder::default(), |moment| {
        println!("{moment:?}");
    })
    .await;

    if drill.as_ref().is_err() || drill.as_ref().is_ok_and(|drill| !drill.verdict.ok()) {
        cluster.keep().expect("the cluster's directory can be kept");
        println!("seed {seed}; data and logs stay in {}", cluster.dir().display());
    }

    let drill = drill?;
    println!("{:?}, {} kills", drill.totals, drill.leader_kills);
    ensure!(drill.leader_kills > 0, "nothing was killed");
    ensure!(drill.totals.rotated > 500, "only {} rotations", drill.totals.rotated);
    ensure!(drill.totals.reused > 0, "no token reuse was detected");
    ensure!(drill.verdict.ok(), "seed {seed}: {:#?}", drill.verdict);
    ensure!(drill.digests_equal, "seed {seed}: replicas differ");
    cluster.stop_all(CALL_TIMEOUT).await
}

/// Reads a number from an environment variable, or returns `default`.
fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn plan(seed: u64, kill: Kill) -> Plan {
    Plan {
        seed: env_number("JETON_DRILL_SEED", seed),
        duration: Duration::from_secs(env_number("JETON_DRILL_SECONDS", 20)),
        users: 100,
        families: 600,
        callers: 32,
        kill_interval: Some(Duration::from_secs(4)),
        downtime: Duration::from_millis(500),
        kill,
        ..Plan::default()
    }
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_when_leaders_die() -> Result<()> {
    // Rows are written to sled only at a checkpoint, so make checkpoints frequent.
    run_drill(plan(11, Kill::Leader), &["--checkpoint-bytes", "1048576"]).await
}

#[tokio::test]
async fn nothing_acknowledged_is_lost_when_all_nodes_die_at_once() -> Result<()> {
    // Write checkpoints and base files constantly, so that some kills interrupt them.
    let checkpoint_flags = ["--checkpoint-bytes", "1048576", "--base-bytes-min", "1048576"];
    let size_flags = ["--overlay-bytes-max", "4194304", "--log-segment-bytes", "1048576"];
    run_drill(plan(12, Kill::All), &[checkpoint_flags, size_flags].concat()).await
}
