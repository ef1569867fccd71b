//! Tests `level_max` on a single node, which has no older member to keep its way back open.
//! `jeton chaos --rollback` tests three nodes.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jeton_client::admin::ClusterStatus;
use jeton_client::{Check, Validation};
use jeton_core::level::Level;
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use tokio::time::{Instant, sleep};

use crate::released;
use crate::upgrades::{expect_active, restart_with};
use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, TestWorld, binary, wait_for_latest_level};

const POLL_INTERVAL: Duration = Duration::from_millis(25);

async fn wait_for_status(cluster: &Cluster, holds: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let status = cluster.status(0).await;
        if status.as_ref().is_ok_and(&holds) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "unexpected status: {status:?}");
        sleep(POLL_INTERVAL).await;
    }
}

fn has_problem(status: &ClusterStatus, kind: &str) -> bool {
    status.problems.iter().any(|problem| problem.kind == kind)
}

#[tokio::test]
async fn level_is_held_until_a_reload_removes_the_setting() -> Result<()> {
    let config = tempfile::NamedTempFile::new()?;
    std::fs::write(&config, "level_max = 13")?;
    let mut spec = ClusterSpec::small(binary()?, 1);
    spec.flags = vec!["--config".into(), config.path().into()];
    let mut world = TestWorld::start(spec).await?;

    wait_for_status(&world.cluster, |status| Level(status.level) == Level::RELEASE_0_3).await?;
    wait_for_status(&world.cluster, |status| has_problem(status, "level_held")).await?;
    let logout = world.tenant()?.log_out_all_users(None, CALL_TIMEOUT).await;
    let error = logout.err().context("a feature of level 14 is on")?;
    ensure!(error.to_string().contains("level_max = 13"), "{error}");

    std::fs::write(&config, "")?;
    world.cluster.process(0).send_sighup()?;
    wait_for_latest_level(&world.cluster).await?;

    // Now the setting comes too late. The node warns, and serves at the level in force.
    std::fs::write(&config, "level_max = 13")?;
    restart_with(&mut world.cluster, 0, &binary()?).await?;
    wait_for_status(&world.cluster, |status| has_problem(status, "level_passed")).await?;
    world.tenant()?.log_out_all_users(None, CALL_TIMEOUT).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn latest_release_opens_the_files_of_a_killed_node_that_held_the_level() -> Result<()> {
    let encrypted = r#"encryption_keys = ["command:echo only for this test and long enough"]"#;
    for settings in ["", r#"state_engine = "sled""#, encrypted] {
        let result = upgrade_and_return(settings).await;
        result.with_context(|| format!("with the settings {settings:?}"))?;
    }
    Ok(())
}

async fn upgrade_and_return(settings: &str) -> Result<()> {
    let released_binary = released::binary(released::LATEST)?;
    let config = tempfile::NamedTempFile::new()?;
    std::fs::write(&config, settings)?;
    let mut spec = ClusterSpec::small(&released_binary, 1);
    spec.flags = vec!["--config".into(), config.path().into()];
    let mut world = TestWorld::start(spec).await?;
    wait_for_status(&world.cluster, |status| Level(status.level) == released::LATEST_LEVEL).await?;
    let mut active = world.create_families("alice", 3).await?;
    let revoked = world.create_families("mallory", 3).await?;

    std::fs::write(&config, format!("{settings}\nlevel_max = {}", released::LATEST_LEVEL))?;
    restart_with(&mut world.cluster, 0, &binary()?).await?;
    wait_for_status(&world.cluster, |status| has_problem(status, "level_held")).await?;
    // Leave logins in a base file, in a redo file, and in the log.
    for writes_base in [true, false] {
        world.clients[0].admin().checkpoint(writes_base, CALL_TIMEOUT).await?;
        active.extend(world.create_families("bob", 3).await?);
    }
    world.tenant()?.log_out("mallory", None, CALL_TIMEOUT).await?;
    world.cluster.kill(0).await?;

    std::fs::write(&config, settings)?;
    world.cluster.upgrade(0, &released_binary)?;
    world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    for family in &active {
        expect_active(&world, 0, family).await?;
    }
    for family in &revoked {
        let read = world.tenant()?.validate(&family.token, Check::new(), CALL_TIMEOUT).await?;
        ensure!(!matches!(read, Validation::Active(_)), "a revoked login has returned");
    }
    Ok(())
}
