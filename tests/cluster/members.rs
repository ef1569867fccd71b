//! Membership changes, leadership transfers and disk loss under load.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::admin::ClusterStatus;
use jeton_client::{Check, Client, Config, Cut, Validation};
use jeton_core::reply::Refusal;
use tokio::time::Instant;

use crate::load::RotationLoad;
use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, TestWorld};

/// The interval between two checks of a node's state.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Returns the leader's index and status.
async fn leader_status(world: &TestWorld) -> Result<(usize, ClusterStatus)> {
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;
    Ok((leader, world.cluster.status(leader).await?))
}

async fn voters(world: &TestWorld) -> Result<Vec<u64>> {
    let (_, status) = leader_status(world).await?;
    Ok(status.members.iter().filter(|member| member.voter).map(|member| member.node_id).collect())
}

#[tokio::test]
async fn new_member_that_catches_up_from_a_base_file_serves_reads_and_can_become_leader()
-> Result<()> {
    let mut world = TestWorld::steady(&["--log-segment-bytes", "1048576"]).await?;
    let load = RotationLoad::start(&world, 16).await?;
    let families = world.create_families("mallory", 2_000).await?;
    load.wait_for_rotations(500).await?;

    // Make every node write a base file, which the argument `true` requests. A new member then
    // receives that file instead of the whole log.
    for node in 0..3 {
        let checkpoint = world.cluster.client(node)?.admin().checkpoint(true, CALL_TIMEOUT).await?;
        ensure!(checkpoint.base_index.is_some(), "node {node} has no base file: {checkpoint:?}");
    }

    // Add a node as a learner (`false`). It serves reads, but doesn't vote.
    let new_node = world.cluster.grow()?;
    let id = world.cluster.join_as_learner(new_node).await?;
    let status = world.cluster.status(new_node).await?;
    ensure!(status.base_index.is_some(), "the new node received no base file: {status:?}");
    ensure!(!voters(&world).await?.contains(&id), "the learner is a voter");
    let tenant = world.tenant_on(new_node)?;
    let read = tenant.validate(&families[0].token, Check::new(), CALL_TIMEOUT).await?;
    ensure!(matches!(read, Validation::Active(_)), "{read:?}");

    // Promote the learner, and make it the leader.
    let (leader, _) = leader_status(&world).await?;
    world.cluster.client(leader)?.admin().promote_member(id, CALL_TIMEOUT).await?;
    ensure!(voters(&world).await?.contains(&id), "the learner was not promoted");
    world.cluster.client(leader)?.admin().transfer_leader(Some(id), CALL_TIMEOUT).await?;
    load.wait_for_rotations(200).await?;

    // Revoke through the new node, and check the result on an old node.
    let cutoff_position = tenant.revoke_where(Cut::of_subject("mallory"), CALL_TIMEOUT).await?;
    let read = world.tenant_on(0)?.validate(&families[1].token, Check::new(), CALL_TIMEOUT).await?;
    let Validation::Refused(Refusal::Revoked(by)) = read else { bail!("{read:?}") };
    ensure!(
        by.position == cutoff_position,
        "revoked at {:?}, not {cutoff_position:?}",
        by.position
    );

    println!("{} rotations", load.stop().await?);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn membership_changes_sent_to_a_follower_reach_the_leader() -> Result<()> {
    let mut world = TestWorld::steady(&[]).await?;
    let new_node = world.cluster.grow()?;
    let address = world.cluster.peer_address(new_node);
    let (leader, _) = leader_status(&world).await?;
    let follower = world.cluster.endpoints()[(leader + 1) % 3].clone();

    // The client knows only the follower, whose response redirects it to the leader.
    let client = Client::connect(Config::new([&follower])).await?;
    let admin = client.admin();
    let deadline = Instant::now() + CALL_TIMEOUT;
    let id = loop {
        match admin.add_member(&address, false, CALL_TIMEOUT).await {
            Ok(id) => break id,
            // The new node may not listen yet.
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    world.cluster.wait_node_ready(new_node, Instant::now() + STARTUP_TIMEOUT).await?;

    // Repeat the call, as a caller would after a timeout. The call must return the same node id.
    // When it is repeated with the voter flag set to `true`, it also promotes the learner.
    ensure!(admin.add_member(&address, false, CALL_TIMEOUT).await? == id, "the id changed");
    ensure!(!voters(&world).await?.contains(&id), "the learner is a voter");
    ensure!(admin.add_member(&address, true, CALL_TIMEOUT).await? == id, "the id changed");
    ensure!(voters(&world).await?.contains(&id), "the new node is not a voter");
    admin.promote_member(id, CALL_TIMEOUT).await?;

    // The client caches the leader. After the transfer, the old leader redirects it to the new one.
    let target = world.cluster.status((leader + 2) % 3).await?.node_id;
    ensure!(
        admin.transfer_leader(Some(target), CALL_TIMEOUT).await? == target,
        "leadership went to another node than the target"
    );
    admin.remove_member(id, CALL_TIMEOUT).await?;
    ensure!(!voters(&world).await?.contains(&id), "the removed node is still a voter");

    // A client that may call only one follower can't follow that follower's redirect to the leader.
    // So the call has no effect, and its error names the leader.
    let (leader, _) = leader_status(&world).await?;
    let follower_admin = world.cluster.client((leader + 1) % 3)?.admin();
    let error = follower_admin.transfer_leader(None, Duration::from_secs(1)).await.unwrap_err();
    ensure!(!error.outcome_unknown(), "{error}");
    ensure!(error.to_string().contains(&world.cluster.endpoints()[leader]), "{error}");
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn no_call_fails_during_repeated_leadership_transfers() -> Result<()> {
    let mut world = TestWorld::steady(&[]).await?;
    let load = RotationLoad::start(&world, 32).await?;

    for _ in 0..8 {
        load.wait_for_rotations(100).await?;
        let (leader, status) = leader_status(&world).await?;
        let target = status.members.iter().map(|member| member.node_id);
        let target = target.filter(|id| *id != status.node_id).min().context("no other member")?;
        let admin = world.cluster.client(leader)?.admin();
        let new_leader = admin.transfer_leader(Some(target), CALL_TIMEOUT).await?;
        ensure!(new_leader == target, "{new_leader} leads, not {target}");
    }

    println!("{} rotations", load.stop().await?);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn removed_leader_steps_down_and_triggers_no_elections() -> Result<()> {
    let mut world = TestWorld::steady(&[]).await?;
    let new_node = world.cluster.grow()?;
    world.cluster.join_as_voter(new_node).await?;
    let families = world.create_families("mallory", 2).await?;
    let load = RotationLoad::start(&world, 16).await?;
    load.wait_for_rotations(100).await?;

    // Remove the leader, and then revoke through a remaining member.
    let (leader, status) = leader_status(&world).await?;
    let tenant_on_removed_node = world.tenant_on(leader)?;
    world.cluster.client(leader)?.admin().remove_member(status.node_id, CALL_TIMEOUT).await?;
    let cutoff_position = world
        .tenant_on((leader + 1) % 4)?
        .revoke_where(Cut::of_subject("mallory"), CALL_TIMEOUT)
        .await?;
    load.wait_for_rotations(500).await?;

    let (_, after) = leader_status(&world).await?;
    ensure!(after.node_id != status.node_id, "the removed node is still the leader");
    ensure!(after.members.iter().all(|m| m.node_id != status.node_id), "{:?}", after.members);

    // The removed node may fail or time out, but must not serve a stale read.
    let read = tenant_on_removed_node
        .validate(&families[0].token, Check::new(), Duration::from_secs(2))
        .await;
    match read {
        Ok(Validation::Active(_)) => bail!("a removed node served a stale read"),
        Ok(Validation::Refused(Refusal::Revoked(by))) => ensure!(by.position == cutoff_position),
        Ok(other) => bail!("{other:?}"),
        Err(error) => println!("the removed node returned {error}"),
    }

    // Wait for several election timeouts. The removed node must not cause a new term.
    tokio::time::sleep(Duration::from_secs(6)).await;
    let (_, later) = leader_status(&world).await?;
    ensure!(later.term == after.term, "the term rose from {} to {}", after.term, later.term);

    let removed_status = world.cluster.status(leader).await?;
    println!(
        "the removed node: leader {:?}, {:?}",
        removed_status.leader_id, removed_status.not_ready
    );
    ensure!(removed_status.not_ready.is_some(), "a removed node reports that it is ready");

    println!("{} rotations", load.stop().await?);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn no_call_fails_during_a_rolling_restart() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let load = RotationLoad::start(&world, 16).await?;

    for node in 0..3 {
        load.wait_for_rotations(100).await?;
        world.cluster.stop(node, CALL_TIMEOUT).await?;
        load.wait_for_rotations(100).await?;
        world.cluster.restart(node)?;
        world.cluster.wait_node_ready(node, Instant::now() + STARTUP_TIMEOUT).await?;
    }

    println!("{} rotations", load.stop().await?);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn a_node_that_lost_its_disk_is_refused_and_can_be_replaced() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let load = RotationLoad::start(&world, 16).await?;
    let (leader, status) = leader_status(&world).await?;
    let damaged_node = (leader + 1) % 3;
    let id = world.cluster.status(damaged_node).await?.node_id;

    // A node that has lost its data has forgotten its votes, and could vote twice in one term. So
    // it must exit, and log what the operator should do.
    world.cluster.kill(damaged_node).await?;
    std::fs::remove_dir_all(world.cluster.data_dir(damaged_node))?;
    world.cluster.restart(damaged_node)?;
    let deadline = Instant::now() + CALL_TIMEOUT;
    while world.cluster.process(damaged_node).is_running() {
        ensure!(Instant::now() < deadline, "the node keeps running after losing its votes");
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let log = world.cluster.process(damaged_node).log_tail(10);
    ensure!(log.contains(&format!("jeton cluster remove {id}")), "{log}");
    ensure!(log.contains("jeton cluster add"), "{log}");
    load.wait_for_rotations(100).await?;

    // Follow the logged advice: remove the member, and add the node again as a voter.
    world.clients[leader].admin().remove_member(id, CALL_TIMEOUT).await?;
    world.cluster.restart(damaged_node)?;
    let new_id = world.cluster.join_as_voter(damaged_node).await?;
    ensure!(new_id != id, "node id {id} was reused");
    ensure!(voters(&world).await?.contains(&new_id), "the new node is not a voter");
    load.wait_for_rotations(100).await?;
    println!("{} rotations, term {}", load.stop().await?, status.term);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn node_that_lost_only_its_log_refuses_to_start() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    world.create_families("alice", 100).await?;
    let damaged_node = (world.cluster.leader(CALL_TIMEOUT).await? + 1) % 3;
    let admin = world.cluster.client(damaged_node)?.admin();
    admin.checkpoint(false, CALL_TIMEOUT).await?;

    world.cluster.kill(damaged_node).await?;
    std::fs::remove_dir_all(world.cluster.data_dir(damaged_node).join("log"))?;
    world.cluster.restart(damaged_node)?;

    let deadline = Instant::now() + CALL_TIMEOUT;
    while world.cluster.process(damaged_node).is_running() {
        ensure!(Instant::now() < deadline, "the node keeps running after losing its votes");
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let log = world.cluster.process(damaged_node).log_tail(10);
    ensure!(log.contains("data/log is lost"), "{log}");
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn node_that_lost_its_log_and_state_is_refused_and_can_be_replaced() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let load = RotationLoad::start(&world, 16).await?;
    load.wait_for_rotations(100).await?;

    let (leader, _) = leader_status(&world).await?;
    let damaged_node = (leader + 1) % 3;
    let id = world.cluster.status(damaged_node).await?.node_id;
    world.cluster.kill(damaged_node).await?;
    let data = world.cluster.data_dir(damaged_node);
    for part in ["log", "state"] {
        std::fs::remove_dir_all(data.join(part))?;
    }

    // Every start must fail, not only the first.
    for _ in 0..2 {
        world.cluster.restart(damaged_node)?;
        let status = world.cluster.process(damaged_node).wait_for_exit(CALL_TIMEOUT).await?;
        let log = world.cluster.process(damaged_node).log_tail(10);
        // 74 is EX_IOERR in sysexits.h.
        ensure!(status.code() == Some(74), "{status}: {log}");
        ensure!(log.contains("the votes and acknowledged entries"), "{log}");
        ensure!(log.contains(&format!("jeton cluster remove {id}")), "{log}");
        ensure!(log.contains("jeton cluster add"), "{log}");
    }
    load.wait_for_rotations(100).await?;

    // Follow the logged advice: remove the member, and add the emptied node again as a voter.
    let (leader, _) = leader_status(&world).await?;
    world.clients[leader].admin().remove_member(id, CALL_TIMEOUT).await?;
    std::fs::remove_dir_all(&data)?;
    world.cluster.restart(damaged_node)?;
    let new_id = world.cluster.join_as_voter(damaged_node).await?;
    ensure!(new_id != id, "node id {id} was reused");
    ensure!(voters(&world).await?.contains(&new_id), "the new node is not a voter");
    load.wait_for_rotations(100).await?;
    println!("{} rotations", load.stop().await?);
    world.cluster.stop_all(CALL_TIMEOUT).await
}

#[tokio::test]
async fn leader_without_quorum_is_not_ready_until_quorum_returns() -> Result<()> {
    let mut world = TestWorld::new(&[]).await?;
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    world.cluster.kill_together(&others).await?;

    let deadline = Instant::now() + CALL_TIMEOUT;
    while world.cluster.status(leader).await?.not_ready.is_none() {
        ensure!(Instant::now() < deadline, "the leader is still ready without a quorum");
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    world.cluster.restart(others[0])?;
    world.cluster.wait_node_ready(leader, Instant::now() + STARTUP_TIMEOUT).await?;
    world.create_families("alice", 10).await?;
    world.cluster.stop_all(CALL_TIMEOUT).await
}
