//! Tests rolling upgrades from released binaries to this build, under load. Either release must
//! work as leader and as follower, and new features are enabled only when all nodes support them.

mod scheduled;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jeton_client::{
    Check, Issued, NewFamily, NewRecord, NewSession, RequestId, Rotation, Validation, digest,
};
use jeton_core::level::Level;
use jeton_harness::recorder::Recorder;
use jeton_harness::workload::{Drill, Plan};
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use tokio::time::Instant;

use crate::load::RotationLoad;
use crate::released;
use crate::world::{
    CALL_TIMEOUT, STARTUP_TIMEOUT, TestWorld, binary, levels, rotate_context, wait_for_latest_level,
};

/// The interval between two checks of the cluster's progress or health.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Flags that make base files frequent and logs short, so that restarted nodes catch up sometimes
/// from a base file and sometimes from the log.
const SMALL_FILE_FLAGS: [&str; 8] = [
    "--checkpoint-bytes",
    "1048576",
    "--base-bytes-min",
    "1048576",
    "--overlay-bytes-max",
    "4194304",
    "--log-segment-bytes",
    "1048576",
];

fn spec(released: &Path) -> ClusterSpec {
    let flags = SMALL_FILE_FLAGS.iter().map(Into::into).collect();
    ClusterSpec { flags, ..ClusterSpec::small(released, 3) }
}

/// Waits until the callers have made `count` more rotations.
async fn wait_for_rotations(recorder: &Recorder, count: u64) -> Result<()> {
    let target = recorder.totals().rotated + count;
    let deadline = Instant::now() + CALL_TIMEOUT;
    while recorder.totals().rotated < target {
        ensure!(Instant::now() < deadline, "the callers are stalled: {:?}", recorder.totals());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Stops a node, and starts another binary in its place.
pub async fn restart_with(cluster: &mut Cluster, node: usize, binary: &Path) -> Result<()> {
    cluster.stop(node, CALL_TIMEOUT).await?;
    cluster.upgrade(node, binary)?;
    cluster.wait_node_ready(node, Instant::now() + STARTUP_TIMEOUT).await
}

/// Transfers leadership to `node`.
pub async fn make_leader(cluster: &Cluster, node: usize) -> Result<()> {
    let target = cluster.status(node).await?.node_id;
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let leader = cluster.leader(CALL_TIMEOUT).await?;
        if leader == node {
            return Ok(());
        }

        // The transfer can fail if the target has just restarted, so retry until the deadline.
        let transfer =
            cluster.client(leader)?.admin().transfer_leader(Some(target), CALL_TIMEOUT).await;
        ensure!(Instant::now() < deadline, "{} does not lead: {transfer:?}", cluster.name(node));
    }
}

/// The messages that a node logs when it stops serving because its state has diverged. The wording
/// differs between releases.
const FENCED_MESSAGES: [&str; 2] =
    ["this node has stopped serving", "this node serves nothing any more"];

/// Fails if any node has stopped serving because its state diverged.
fn expect_no_fenced_node(cluster: &mut Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        let log = std::fs::read_to_string(cluster.process(node).log())?;
        let fencing_log_line =
            log.lines().find(|line| FENCED_MESSAGES.iter().any(|message| line.contains(message)));
        ensure!(fencing_log_line.is_none(), "{}: {fencing_log_line:?}", cluster.name(node));
    }
    Ok(())
}

/// Waits until no node reports a problem.
async fn wait_all_healthy(cluster: &Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        wait_healthy(cluster, node).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn all_nodes_are_healthy_after_upgrading_the_latest_release_under_load() -> Result<()> {
    upgrade_under_load(released::LATEST).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn all_nodes_are_healthy_after_upgrading_release_0_2_under_load() -> Result<()> {
    upgrade_under_load("0.2.0").await
}

async fn upgrade_under_load(version: &str) -> Result<()> {
    let new_binary = binary()?;
    let mut world = TestWorld::start(spec(&released::binary(version)?)).await?;

    // This request is sent before the upgrade and retried after it, as if the response was lost.
    let request = NewRecord::new("consent", digest("alice/web")).grant("g").value("scopes");
    let request = request.lifetime(Duration::from_secs(600)).request_id(RequestId([7; 16]));
    let first = world.tenant()?.put_record(request.clone(), CALL_TIMEOUT).await?;
    world.tenant()?.create_session(NewSession::new("alices", "alice"), CALL_TIMEOUT).await?;

    let load = RotationLoad::start(&world, 8).await?;
    for node in 0..world.cluster.len() {
        restart_with(&mut world.cluster, node, &new_binary).await?;

        // Provoke a refusal whose error message is stored in the replicated state. If the old and
        // the new release worded that message differently, the nodes' states would diverge.
        let family_with_wrong_session = NewFamily::new("bob", "web").session("alices");
        let is_refused =
            world.tenant()?.create_family(family_with_wrong_session, CALL_TIMEOUT).await.is_err();
        ensure!(is_refused, "bob's family was bound to alice's session");

        // The cluster can use the issue time of a DPoP proof only once its level has risen. Until
        // then, an upgraded node must nevertheless accept requests that contain an issue time.
        let tenant = world.tenant_on(node)?;
        let long_ago = jeton_client::UnixMs(1);
        let replay_check =
            tenant.seen_once_issued("dpop", "web", "1", long_ago, long_ago, CALL_TIMEOUT).await?;
        ensure!(replay_check == jeton_client::Seen::Expired, "{replay_check:?}");

        load.wait_for_rotations(200).await?;
        wait_all_healthy(&world.cluster).await.context("in the middle of the upgrade")?;
    }

    wait_for_latest_level(&world.cluster).await?;
    wait_all_healthy(&world.cluster).await?;
    for node in 0..world.cluster.len() {
        let retry = world.tenant_on(node)?.put_record(request.clone(), CALL_TIMEOUT).await?;
        ensure!(retry == first, "node {node} returned {retry:?} for a retry, not {first:?}");
    }

    println!("{} rotations", load.stop().await?);
    expect_no_fenced_node(&mut world.cluster)?;
    world.cluster.stop_all(CALL_TIMEOUT).await
}

/// Waits until `node` reports no problems. The node must not report it as a problem that the
/// members run different releases.
async fn wait_healthy(cluster: &Cluster, node: usize) -> Result<()> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    // A new leader needs a moment to get responses from all members.
    loop {
        let problems = cluster.status(node).await?.problems;
        if problems.is_empty() {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "node {node} reports {problems:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn the_latest_release_is_upgraded_node_by_node_and_nothing_is_lost() -> Result<()> {
    upgrade_with_a_rollback(released::LATEST, released::LATEST_LEVEL).await
}

/// Upgrades from a release whose highest level is `old_level`, and rolls one node back midway.
async fn upgrade_with_a_rollback(version: &str, old_level: Level) -> Result<()> {
    let released_binary = released::binary(version)?;
    let new_binary = binary()?;
    let mut cluster = Cluster::start(spec(&released_binary))?;
    cluster.wait_ready(STARTUP_TIMEOUT).await?;

    let plan = Plan { seed: 21, users: 100, families: 600, callers: 24, ..Plan::default() };
    let recorder = Recorder::default();
    let upgrade = async |cluster: &mut Cluster| {
        wait_for_rotations(&recorder, 200).await?;
        let first = cluster.leader(CALL_TIMEOUT).await?;
        let second = (first + 1) % 3;
        let last = (first + 2) % 3;

        // First test a leader on the old release with an upgraded follower. Then test an upgraded
        // leader with followers on the old release.
        restart_with(cluster, second, &new_binary).await?;
        make_leader(cluster, first).await?;
        wait_for_rotations(&recorder, 200).await?;
        make_leader(cluster, second).await?;
        wait_for_rotations(&recorder, 200).await?;

        // A node can be rolled back to the old release as long as the cluster's level has not
        // risen.
        restart_with(cluster, second, &released_binary).await?;
        wait_for_rotations(&recorder, 200).await?;

        restart_with(cluster, second, &new_binary).await?;
        restart_with(cluster, first, &new_binary).await?;
        for node in [first, second] {
            wait_healthy(cluster, node).await?;
        }

        // Two of the three nodes now run the new build. Let one of them lead long enough to learn
        // which level each member supports. That leader must not raise the cluster's level while
        // the third node runs the old release.
        make_leader(cluster, first).await?;
        let deadline = Instant::now() + Duration::from_secs(4);
        while Instant::now() < deadline {
            let levels = levels(cluster).await.unwrap_or_default();
            let has_level_risen = levels.iter().any(|level| *level > old_level.0);
            ensure!(!has_level_risen, "the level rose although an old node remains: {levels:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        // Upgrade the last node while it leads. Now the level must rise.
        make_leader(cluster, last).await?;
        wait_for_rotations(&recorder, 200).await?;
        restart_with(cluster, last, &new_binary).await?;
        wait_for_latest_level(cluster).await?;
        wait_for_rotations(&recorder, 500).await?;
        Ok(0)
    };

    let print = |moment| println!("{moment:?}");
    let drill = Drill::run_while(plan, &mut cluster, recorder.clone(), print, upgrade).await;
    if !drill.as_ref().is_ok_and(|drill| drill.verdict.ok()) {
        cluster.keep().expect("the cluster's directory can be kept");
        println!("data and logs stay in {}", cluster.dir().display());
    }

    let drill = drill?;
    println!("{:?}", drill.totals);
    ensure!(drill.verdict.ok(), "{:#?}", drill.verdict);
    ensure!(drill.digests_equal, "replicas differ");
    expect_no_fenced_node(&mut cluster)?;
    cluster.stop_all(CALL_TIMEOUT).await
}

/// Makes every node write a base file and compact its log.
async fn write_base_files(cluster: &Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        let checkpoint = cluster.client(node)?.admin().checkpoint(true, CALL_TIMEOUT).await?;
        ensure!(
            checkpoint.base_index.is_some(),
            "{} wrote no base file: {checkpoint:?}",
            cluster.name(node)
        );
    }
    Ok(())
}

/// Checks that the family's token is active on `node`.
pub async fn expect_active(world: &TestWorld, node: usize, family: &Issued) -> Result<()> {
    let read = world.tenant_on(node)?.validate(&family.token, Check::new(), CALL_TIMEOUT).await?;
    ensure!(matches!(read, Validation::Active(_)), "node {node}: {read:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
#[allow(clippy::disallowed_methods, reason = "the test writes a configuration file")]
async fn data_directory_of_every_release_opens_with_both_storage_engines() -> Result<()> {
    let scratch = jeton_nodes::scratch::ScratchDir::new()?;
    let config = scratch.path().join("jeton.toml");
    for version in released::ALL {
        std::fs::write(&config, "")?;
        let mut spec = ClusterSpec::small(released::binary(version)?, 1);
        spec.flags = vec!["--config".into(), config.clone().into()];
        let mut world = TestWorld::start(spec).await?;
        let families = world.create_families("alice", 3).await?;

        for engine in ["sled", "native"] {
            std::fs::write(&config, format!("state_engine = \"{engine}\""))?;
            restart_with(&mut world.cluster, 0, &binary()?).await?;
            let has_sled = world.cluster.data_dir(0).join("state/rows-999999").exists();
            ensure!(has_sled == (engine == "sled"), "{version} was not converted to {engine}");
            for family in &families {
                expect_active(&world, 0, family).await?;
            }
        }
    }
    Ok(())
}
