//! Nodes in three regions, with round trips of 65, 80 and 140 ms.

use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use jeton_client::RedisConnection;
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisAnswer;
use jeton_harness::cluster::ClusterSpec;
use tokio::time::{Duration, Instant, sleep};

use crate::world::{COME_UP, TENANT, World, binary, risen};

const COUNT: &str =
    "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 600000) return n";

/// Starts a cluster in three regions, and waits until its nodes have measured their round-trip
/// times.
async fn far_apart(flags: &[&str]) -> Result<World> {
    let round_trips = Some("65,80,140".parse().map_err(anyhow::Error::msg)?);
    let mut spec = ClusterSpec { round_trips, ..ClusterSpec::small(binary()?, 3) };
    spec.flags.extend(flags.iter().map(Into::into));
    let world = World::start(spec).await?;
    risen(&world.cluster).await?;
    let until = Instant::now() + COME_UP;
    while !world.cluster.status(0).await?.members.iter().all(|it| it.round_trips.len() == 2) {
        ensure!(Instant::now() < until, "the status shows no round trips");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(world)
}

async fn redis(world: &World, node: usize) -> Result<RedisConnection> {
    let config = world.cluster.config(vec![world.cluster.endpoints().swap_remove(node)]);
    Ok(RedisConnection::log_in(&config, &TenantId::new(TENANT)?).await?)
}

/// Increments each key with a script, all in one pipeline.
async fn count(connection: &mut RedisConnection, keys: &[&str]) -> Result<Vec<i64>> {
    let scripts: Vec<_> = keys.iter().map(|key| vec!["EVAL", COUNT, "1", key]).collect();
    let number = |answer| match answer {
        RedisAnswer::Int(number) => Ok(number),
        other => bail!("a script returned {other:?}"),
    };
    connection.ask(&scripts).await?.into_iter().map(number).collect()
}

#[tokio::test]
async fn scripts_of_all_regions_on_one_key_run_once_and_in_the_order_of_their_connection()
-> Result<()> {
    let world = far_apart(&[]).await?;
    let callers = (0..6).map(async |caller| {
        let mut connection = redis(&world, caller % 3).await?;
        let own = format!("own-{caller}");
        let mut seen = Vec::new();
        for round in 1..=5 {
            let counted = count(&mut connection, &[&own, "shared", "shared", &own]).await?;
            ensure!([counted[0], counted[3]] == [2 * round - 1, 2 * round], "{counted:?}");
            seen.extend_from_slice(&counted[1..3]);
        }
        ensure!(seen.is_sorted(), "a connection has counted {seen:?}");
        Ok(seen)
    });
    let mut all = try_join_all(callers).await?.concat();
    all.sort_unstable();
    ensure!(all == (1..=60).collect::<Vec<_>>(), "{all:?}");
    Ok(())
}

#[tokio::test]
async fn a_pipeline_of_scripts_shares_entries_and_each_script_fails_alone() -> Result<()> {
    let world = far_apart(&[]).await?;
    let leader = world.cluster.leader(COME_UP).await?;
    let mut connection = redis(&world, (leader + 1) % 3).await?;
    let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();
    let before = world.commands(leader).await?;
    let counted =
        count(&mut connection, &keys.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    let commands = world.commands(leader).await? - before;
    ensure!(counted == [1; 40] && commands < 30, "{counted:?} in {commands} commands");

    let count = vec!["EVAL", COUNT, "1", "0"];
    let unknown = vec!["EVALSHA", "nothing", "0"];
    let broken = vec!["EVAL", "error('no')", "0"];
    let answers = connection.ask(&[count.clone(), unknown, count.clone(), broken, count]).await?;
    use RedisAnswer::{Error, Int};
    ensure!(matches!(answers[..], [Int(2), Error(_), Int(3), Error(_), Int(4)]), "{answers:?}");
    Ok(())
}

#[tokio::test]
async fn each_script_of_a_pipeline_counts_once_towards_a_limit() -> Result<()> {
    let world = far_apart(&["--limits", r#"[{ tenant = "*", per_second = 50 }]"#]).await?;
    let mut connection = redis(&world, (world.cluster.leader(COME_UP).await? + 1) % 3).await?;
    // The scripts don't all fit into one entry, so most are considered for batching several times.
    let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();
    let counted =
        count(&mut connection, &keys.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    ensure!(counted == [1; 40], "{counted:?}");
    Ok(())
}

#[tokio::test]
async fn a_script_that_waits_at_a_lost_leader_does_not_run_after_later_commands() -> Result<()> {
    let mut world = far_apart(&[]).await?;
    let leader = world.cluster.leader(COME_UP).await?;
    // After this, the followers send their scripts on this key to the leader.
    let contend = (0..3).map(async |node| {
        let mut connection = redis(&world, node).await?;
        for _ in 0..8 {
            count(&mut connection, &["shared"]).await?;
        }
        anyhow::Ok(connection)
    });
    let mut connection = try_join_all(contend).await?.swap_remove((leader + 1) % 3);
    world.cluster.process(leader).freeze()?;
    // This script's outcome is unknown, unless it ran under the next leader.
    connection.ask(&[vec!["EVAL", COUNT, "1", "shared"]]).await?;
    let set = connection.ask(&[vec!["SET", "shared", "1000"]]).await?;
    ensure!(set == [RedisAnswer::Ok], "{set:?}");
    world.cluster.process(leader).thaw()?;
    world.cluster.wait_ready(COME_UP).await?;
    let counted = count(&mut redis(&world, leader).await?, &["shared"]).await?;
    ensure!(counted == [1001], "{counted:?}");
    Ok(())
}
