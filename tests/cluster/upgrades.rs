//! Rolling upgrades from released binaries to this build, under load. Both releases work together
//! in every role, and new features are enabled only when all nodes support them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jeton_client::{
    Check, Issued, NewFamily, NewRecord, NewSession, RequestId, Rotation, Validation, digest,
};
use jeton_core::level::Level;
use jeton_harness::cluster::{Cluster, ClusterSpec};
use jeton_harness::recorder::Recorder;
use jeton_harness::workload::{Drill, Plan};
use tokio::time::Instant;

use crate::load::Load;
use crate::released;
use crate::world::{COME_UP, PATIENCE, World, binary, levels, own, risen};

/// The interval at which a wait polls its condition.
const POLL: Duration = Duration::from_millis(25);

/// Flags for frequent base files and short logs, so that nodes catch up from both.
const SMALL: [&str; 8] = [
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
    let flags = SMALL.iter().map(Into::into).collect();
    ClusterSpec { flags, ..ClusterSpec::small(released, 3) }
}

/// Waits until the callers have made `count` more rotations.
async fn go_on(recorder: &Recorder, more: u64) -> Result<()> {
    let wanted = recorder.totals().rotated + more;
    let deadline = Instant::now() + PATIENCE;
    while recorder.totals().rotated < wanted {
        ensure!(Instant::now() < deadline, "callers don't get on: {:?}", recorder.totals());
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Stops a node, and starts another binary in its place.
async fn replace(cluster: &mut Cluster, node: usize, binary: &Path) -> Result<()> {
    cluster.stop(node, PATIENCE).await?;
    cluster.upgrade(node, binary)?;
    cluster.wait_node_ready(node, Instant::now() + COME_UP).await
}

/// Transfers leadership to `node`.
async fn lead(cluster: &Cluster, node: usize) -> Result<()> {
    let heir = cluster.status(node).await?.node_id;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let leader = cluster.leader(PATIENCE).await?;
        if leader == node {
            return Ok(());
        }
        // A node that has just restarted may not be ready to lead.
        let moved = cluster.client(leader)?.admin().transfer_leader(Some(heir), PATIENCE).await;
        ensure!(Instant::now() < deadline, "{} does not lead: {moved:?}", cluster.name(node));
    }
}

/// The log messages, in all releases, of a node that stops serving because its state has diverged.
const FENCED: [&str; 2] = ["this node has stopped serving", "this node serves nothing any more"];

/// Fails if any node has stopped serving because its state diverged.
fn nobody_was_fenced(cluster: &mut Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        let log = std::fs::read_to_string(cluster.process(node).log())?;
        let fenced = log.lines().find(|line| FENCED.iter().any(|words| line.contains(words)));
        ensure!(fenced.is_none(), "{}: {fenced:?}", cluster.name(node));
    }
    Ok(())
}

/// Two of three nodes form a quorum for reads, even if they run different releases.
#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn reads_go_on_when_a_member_is_lost_in_the_middle_of_an_upgrade() -> Result<()> {
    let released = released::binary(released::OLDEST)?;
    let mut cluster = Cluster::start(spec(&released))?;
    cluster.wait_ready(COME_UP).await?;
    replace(&mut cluster, 1, &binary()?).await?;
    lead(&cluster, 1).await?;
    cluster.kill(2).await?;
    let admin = cluster.client(1)?.admin();
    let until = Instant::now() + Duration::from_secs(8);
    let mut reads = 0;
    while Instant::now() < until {
        admin.list_tenants(1, None, Duration::from_secs(3)).await.context("a read failed")?;
        reads += 1;
    }
    ensure!(reads > 100, "{reads} reads in eight seconds");
    Ok(())
}

/// Waits until no node reports a problem.
async fn all_are_well(cluster: &Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        no_false_report(cluster, node).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn the_latest_release_is_upgraded_under_load_and_every_node_is_well_then() -> Result<()> {
    upgrade_under_load(released::LATEST).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn release_0_2_is_upgraded_under_load_and_every_node_is_well_then() -> Result<()> {
    upgrade_under_load("0.2.0").await
}

async fn upgrade_under_load(version: &str) -> Result<()> {
    let new = binary()?;
    let mut world = World::start(spec(&released::binary(version)?)).await?;
    // This request is sent before the upgrade and retried after it, as if the response was lost.
    let asked = NewRecord::new("consent", digest("alice/web")).grant("g").value("scopes");
    let asked = asked.lifetime(Duration::from_secs(600)).request_id(RequestId([7; 16]));
    let first = world.tenant()?.put_record(asked.clone(), PATIENCE).await?;
    world.tenant()?.create_session(NewSession::new("alices", "alice"), PATIENCE).await?;
    let load = Load::start(&world, 8).await?;
    for node in 0..world.cluster.len() {
        replace(&mut world.cluster, node, &new).await?;
        // All nodes store this refusal with its message, which must be equal in all releases.
        let wrong = NewFamily::new("bob", "web").session("alices");
        let refused = world.tenant()?.create_family(wrong, PATIENCE).await.is_err();
        ensure!(refused, "bob's family was bound to alice's session");
        // A DPoP proof's issue time needs the new level, but callers may send it before the level
        // rises.
        let tenant = world.tenant_on(node)?;
        let long_ago = jeton_client::UnixMs(1);
        let seen =
            tenant.seen_once_issued("dpop", "web", "1", long_ago, long_ago, PATIENCE).await?;
        ensure!(seen == jeton_client::Seen::Expired, "{seen:?}");
        load.go_on(200).await?;
        all_are_well(&world.cluster).await.context("in the middle of the upgrade")?;
    }
    risen(&world.cluster).await?;
    all_are_well(&world.cluster).await?;
    for node in 0..world.cluster.len() {
        let again = world.tenant_on(node)?.put_record(asked.clone(), PATIENCE).await?;
        ensure!(again == first, "node {node} answers a repetition with {again:?}, not {first:?}");
    }
    println!("{} rotations", load.stop().await?);
    nobody_was_fenced(&mut world.cluster)?;
    world.cluster.stop_all(PATIENCE).await
}

/// Waits until `node` reports no problems. Mixed releases must not count as a problem.
async fn no_false_report(cluster: &Cluster, node: usize) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    // A new leader needs a moment to get responses from all members.
    loop {
        let problems = cluster.status(node).await?.problems;
        if problems.is_empty() {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "node {node} reports {problems:?}");
        tokio::time::sleep(POLL).await;
    }
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn the_oldest_release_is_upgraded_node_by_node_and_nothing_is_lost() -> Result<()> {
    upgrade_with_a_rollback(released::OLDEST, Level::FIRST).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn the_latest_release_is_upgraded_node_by_node_and_nothing_is_lost() -> Result<()> {
    upgrade_with_a_rollback(released::LATEST, Level::RELEASE_0_3).await
}

/// Upgrades from a release whose highest level is `old_level`, and rolls one node back midway.
async fn upgrade_with_a_rollback(version: &str, old_level: Level) -> Result<()> {
    let released = released::binary(version)?;
    let new = binary()?;
    let mut cluster = Cluster::start(spec(&released))?;
    cluster.wait_ready(COME_UP).await?;
    let plan = Plan { seed: 21, users: 100, families: 600, callers: 24, ..Plan::default() };
    let recorder = Recorder::default();
    let upgrade = async |cluster: &mut Cluster| {
        go_on(&recorder, 200).await?;
        let first = cluster.leader(PATIENCE).await?;
        let second = (first + 1) % 3;
        let last = (first + 2) % 3;
        // An old leader with a new follower, and the other way round.
        replace(cluster, second, &new).await?;
        lead(cluster, first).await?;
        go_on(&recorder, 200).await?;
        lead(cluster, second).await?;
        go_on(&recorder, 200).await?;
        // A rollback is possible until the level has risen.
        replace(cluster, second, &released).await?;
        go_on(&recorder, 200).await?;
        replace(cluster, second, &new).await?;
        replace(cluster, first, &new).await?;
        for node in [first, second] {
            no_false_report(cluster, node).await?;
        }
        // Two of three are new, and one of them leads for longer than it takes to get all members'
        // levels.
        lead(cluster, first).await?;
        let until = Instant::now() + Duration::from_secs(4);
        while Instant::now() < until {
            let levels = levels(cluster).await.unwrap_or_default();
            let risen = levels.iter().any(|level| *level > old_level.0);
            ensure!(!risen, "an old node is there, and the levels are {levels:?}");
            tokio::time::sleep(POLL).await;
        }
        lead(cluster, last).await?;
        go_on(&recorder, 200).await?;
        replace(cluster, last, &new).await?;
        risen(cluster).await?;
        go_on(&recorder, 500).await?;
        Ok(0)
    };
    let print = |moment| println!("{moment:?}");
    let drill = Drill::run_while(plan, &mut cluster, recorder.clone(), print, upgrade).await;
    if !drill.as_ref().is_ok_and(|drill| drill.verdict.ok()) {
        cluster.keep().expect("it is kept");
        println!("data and logs stay in {}", cluster.dir().display());
    }
    let drill = drill?;
    println!("{:?}", drill.totals);
    ensure!(drill.verdict.ok(), "{:#?}", drill.verdict);
    ensure!(drill.digests_equal, "replicas differ");
    nobody_was_fenced(&mut cluster)?;
    cluster.stop_all(PATIENCE).await
}

/// Makes every node write a base file and compact its log.
async fn rebase(cluster: &Cluster) -> Result<()> {
    for node in 0..cluster.len() {
        let made = cluster.client(node)?.admin().checkpoint(true, PATIENCE).await?;
        ensure!(made.base_index.is_some(), "{} made no base: {made:?}", cluster.name(node));
    }
    Ok(())
}

/// Checks that the family's token is active on `node`.
async fn knows(world: &World, node: usize, family: &Issued) -> Result<()> {
    let read = world.tenant_on(node)?.validate(&family.token, Check::new(), PATIENCE).await?;
    ensure!(matches!(read, Validation::Active(_)), "node {node}: {read:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn nodes_of_two_releases_feed_each_other_and_there_is_no_way_back() -> Result<()> {
    let released = released::binary(released::OLDEST)?;
    let new = binary()?;
    let mut world = World::start(spec(&released)).await?;
    let load = Load::start(&world, 8).await?;
    let families = world.families("mallory", 500).await?;
    let Rotation::Rotated(head) =
        world.tenant()?.rotate(&families[0].token, own(), PATIENCE).await?
    else {
        anyhow::bail!("a head did not rotate")
    };
    replace(&mut world.cluster, 0, &new).await?;

    // A base file of the new release for a node of the old one.
    lead(&world.cluster, 0).await?;
    rebase(&world.cluster).await?;
    let old = world.cluster.grow()?;
    world.cluster.join(old, true).await?;
    ensure!(world.cluster.status(old).await?.base_index.is_some(), "it was not fed by a base");
    knows(&world, old, &head).await?;

    // A base file of the old release for a node of the new one.
    lead(&world.cluster, 1).await?;
    rebase(&world.cluster).await?;
    world.cluster.grow_with(&new);
    let young = world.cluster.grow()?;
    world.cluster.join(young, false).await?;
    ensure!(world.cluster.status(young).await?.base_index.is_some(), "it was not fed by a base");
    knows(&world, young, &head).await?;
    load.go_on(200).await?;

    for node in [1, 2] {
        replace(&mut world.cluster, node, &new).await?;
        ensure!(levels(&world.cluster).await?.iter().all(|level| *level == 0), "{node}");
    }
    replace(&mut world.cluster, old, &new).await?;
    risen(&world.cluster).await?;
    load.go_on(200).await?;

    // A rollback now fails, even on a node that never saw the entry that raised the level.
    rebase(&world.cluster).await?;
    world.cluster.stop(2, PATIENCE).await?;
    world.cluster.upgrade(2, &released)?;
    let ended = world.cluster.process(2).ended(PATIENCE).await?;
    let words = world.cluster.process(2).log_tail(5);
    println!("the old release says: {words}");
    ensure!(!ended.success() && words.contains("format version 2 is not known"), "{ended} {words}");
    world.cluster.upgrade(2, &new)?;
    world.cluster.wait_node_ready(2, Instant::now() + COME_UP).await?;

    world.cluster.grow_with(&released);
    let late = world.cluster.grow()?;
    let leader = world.cluster.leader(PATIENCE).await?;
    let address = world.cluster.peer_address(late);
    let deadline = Instant::now() + PATIENCE;
    let refused = loop {
        let admin = world.cluster.client(leader)?.admin();
        let error = admin.add_member(&address, false, PATIENCE).await.err();
        let words = error.context("a node joined that can't read what the cluster writes")?;
        // The new node may not listen yet.
        if words.to_string().contains("level") || Instant::now() > deadline {
            break words.to_string();
        }
        tokio::time::sleep(POLL).await;
    };
    println!("the leader says: {refused}");
    ensure!(refused.contains("start it with the release that the members run"), "{refused}");
    world.cluster.kill(late).await?;
    println!("{} rotations", load.stop().await?);
    nobody_was_fenced(&mut world.cluster)?;
    for node in 0..late {
        knows(&world, node, &head).await?;
    }
    world.cluster.stop_all(PATIENCE).await
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
#[allow(clippy::disallowed_methods, reason = "the test writes a configuration file")]
async fn directories_of_all_releases_open_with_either_engine() -> Result<()> {
    let scratch = jeton_harness::scratch::Scratch::new()?;
    let config = scratch.path().join("jeton.toml");
    for version in [released::OLDEST, "0.2.0", released::LATEST] {
        std::fs::write(&config, "")?;
        let mut spec = ClusterSpec::small(released::binary(version)?, 1);
        spec.flags = vec!["--config".into(), config.clone().into()];
        let mut world = World::start(spec).await?;
        let families = world.families("alice", 3).await?;
        for engine in ["sled", "native"] {
            std::fs::write(&config, format!("state_engine = \"{engine}\""))?;
            replace(&mut world.cluster, 0, &binary()?).await?;
            let has_sled = world.cluster.data_dir(0).join("state/rows-999999").exists();
            ensure!(has_sled == (engine == "sled"), "{version} was not converted to {engine}");
            for family in &families {
                knows(&world, 0, family).await?;
            }
        }
    }
    Ok(())
}
