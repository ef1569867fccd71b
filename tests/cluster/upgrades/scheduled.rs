//! Rolling upgrades from the first release, which run every night. The gate has those from the
//! latest release, and opens the data of all releases.

use super::*;

/// Two of three nodes form a quorum for reads, even if they run different releases.
#[tokio::test]
#[ignore = "runs every night: scripts/verify long-rust-tests"]
async fn reads_continue_when_a_member_fails_during_an_upgrade() -> Result<()> {
    let released_binary = released::binary(released::OLDEST)?;
    let mut cluster = Cluster::start(spec(&released_binary))?;
    cluster.wait_ready(STARTUP_TIMEOUT).await?;

    // Leave only two nodes running: a leader on the new release, and a follower on the old release.
    restart_with(&mut cluster, 1, &binary()?).await?;
    make_leader(&cluster, 1).await?;
    cluster.kill(2).await?;

    let admin = cluster.client(1)?.admin();
    let deadline = Instant::now() + Duration::from_secs(8);
    let mut reads = 0;
    while Instant::now() < deadline {
        admin.list_tenants(1, None, Duration::from_secs(3)).await.context("a read failed")?;
        reads += 1;
    }
    ensure!(reads > 100, "{reads} reads in eight seconds");
    Ok(())
}

#[tokio::test]
#[ignore = "runs every night: scripts/verify long-rust-tests"]
async fn the_oldest_release_is_upgraded_node_by_node_and_nothing_is_lost() -> Result<()> {
    upgrade_with_a_rollback(released::OLDEST, Level::FIRST).await
}

#[tokio::test]
#[ignore = "runs every night: scripts/verify long-rust-tests"]
async fn old_and_new_releases_accept_each_others_base_files() -> Result<()> {
    let released_binary = released::binary(released::OLDEST)?;
    let new_binary = binary()?;
    let mut world = TestWorld::start(spec(&released_binary)).await?;
    let load = RotationLoad::start(&world, 8).await?;
    let families = world.create_families("mallory", 500).await?;
    let Rotation::Rotated(head) =
        world.tenant()?.rotate(&families[0].token, rotate_context(), CALL_TIMEOUT).await?
    else {
        anyhow::bail!("the current token did not rotate")
    };
    restart_with(&mut world.cluster, 0, &new_binary).await?;

    // A joining node of the old release must accept a base file from a leader of the new release.
    make_leader(&world.cluster, 0).await?;
    write_base_files(&world.cluster).await?;
    let old_node = world.cluster.grow()?;
    world.cluster.join_as_voter(old_node).await?;
    ensure!(world.cluster.status(old_node).await?.base_index.is_some(), "no base file arrived");
    expect_active(&world, old_node, &head).await?;

    // A joining node of the new release must accept a base file from a leader of the old release.
    make_leader(&world.cluster, 1).await?;
    write_base_files(&world.cluster).await?;
    world.cluster.set_binary_for_new_nodes(&new_binary);
    let new_node = world.cluster.grow()?;
    world.cluster.join_as_learner(new_node).await?;
    ensure!(world.cluster.status(new_node).await?.base_index.is_some(), "no base file arrived");
    expect_active(&world, new_node, &head).await?;
    load.wait_for_rotations(200).await?;

    // The level stays at 0 until the last old node has been upgraded.
    for node in [1, 2] {
        restart_with(&mut world.cluster, node, &new_binary).await?;
        ensure!(levels(&world.cluster).await?.iter().all(|level| *level == 0), "{node}");
    }
    restart_with(&mut world.cluster, old_node, &new_binary).await?;
    wait_for_latest_level(&world.cluster).await?;
    load.wait_for_rotations(200).await?;

    // Rolling a node back to the old release now fails, even if the node never received the log
    // entry that raised the level.
    write_base_files(&world.cluster).await?;
    world.cluster.stop(2, CALL_TIMEOUT).await?;
    world.cluster.upgrade(2, &released_binary)?;
    let exit_status = world.cluster.process(2).wait_for_exit(CALL_TIMEOUT).await?;
    let message = world.cluster.process(2).log_tail(5);
    println!("the old release reports: {message}");
    ensure!(
        !exit_status.success() && message.contains("format version 2 is not known"),
        "{exit_status} {message}"
    );

    world.cluster.upgrade(2, &new_binary)?;
    world.cluster.wait_node_ready(2, Instant::now() + STARTUP_TIMEOUT).await?;

    // A new node with the old release can't join anymore, either.
    world.cluster.set_binary_for_new_nodes(&released_binary);
    let rejected_node = world.cluster.grow()?;
    let leader = world.cluster.leader(CALL_TIMEOUT).await?;
    let address = world.cluster.peer_address(rejected_node);
    let deadline = Instant::now() + CALL_TIMEOUT;
    let join_error = loop {
        let admin = world.cluster.client(leader)?.admin();
        let error = admin.add_member(&address, false, CALL_TIMEOUT).await.err();
        let message = error.context("a node joined that can't read what the cluster writes")?;
        // Retry after other errors, because the joining node may not be listening yet.
        if message.to_string().contains("level") || Instant::now() > deadline {
            break message.to_string();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    println!("the leader reports: {join_error}");
    ensure!(join_error.contains("start it with the release that the members run"), "{join_error}");
    world.cluster.kill(rejected_node).await?;

    println!("{} rotations", load.stop().await?);
    expect_no_fenced_node(&mut world.cluster)?;
    for node in 0..rejected_node {
        expect_active(&world, node, &head).await?;
    }
    world.cluster.stop_all(CALL_TIMEOUT).await
}
