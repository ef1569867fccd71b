//! Tests of nodes in three regions, with round-trip times of 65, 80 and 140 ms.

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use jeton_client::admin::{OauthClient, SettingsChange};
use jeton_client::{Consistency, NewRecord, OauthReach, OauthSecret, OsEntropy, RedisConnection};
use jeton_core::ids::{KeyDigest, TenantId};
use jeton_core::reply::{RedisReply, Refusal};
use jeton_core::token::opaque_digest;
use jeton_nodes::cluster::ClusterSpec;
use tokio::process::Command;
use tokio::time::{Duration, Instant, sleep};

use crate::world::{
    CALL_TIMEOUT, STARTUP_TIMEOUT, TENANT, TestWorld, binary, wait_for_latest_level,
};

const INCREMENT_SCRIPT: &str =
    "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 600000) return n";

/// Starts a cluster in three regions, and waits until its nodes have measured their round-trip
/// times.
async fn start_multi_region(flags: &[&str]) -> Result<TestWorld> {
    let round_trips = Some("65,80,140".parse().map_err(anyhow::Error::msg)?);
    let mut spec = ClusterSpec { round_trips, ..ClusterSpec::small(binary()?, 3) };
    spec.flags.extend(flags.iter().map(Into::into));
    let world = TestWorld::start(spec).await?;
    wait_for_latest_level(&world.cluster).await?;

    let deadline = Instant::now() + STARTUP_TIMEOUT;
    while !world.cluster.status(0).await?.members.iter().all(|member| member.round_trips.len() == 2)
    {
        ensure!(Instant::now() < deadline, "the status shows no round trips");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(world)
}

async fn connect_redis(world: &TestWorld, node: usize) -> Result<RedisConnection> {
    let config = world.cluster.config(vec![world.cluster.endpoints().swap_remove(node)]);
    Ok(RedisConnection::log_in(&config, &TenantId::new(TENANT)?).await?)
}

/// Increments each key with a script, all in one pipeline.
async fn increment(connection: &mut RedisConnection, keys: &[&str]) -> Result<Vec<i64>> {
    let scripts: Vec<_> = keys.iter().map(|key| vec!["EVAL", INCREMENT_SCRIPT, "1", key]).collect();
    let number = |reply| match reply {
        RedisReply::Int(number) => Ok(number),
        other => bail!("a script returned {other:?}"),
    };
    connection.ask(&scripts).await?.into_iter().map(number).collect()
}

#[tokio::test]
async fn redis_scripts_run_once_and_in_the_order_sent() -> Result<()> {
    let world = start_multi_region(&[]).await?;

    let callers = (0..6).map(async |caller| {
        let mut connection = connect_redis(&world, caller % 3).await?;
        let caller_key = format!("own-{caller}");
        let mut shared_counts = Vec::new();
        for round in 1..=5 {
            let counts =
                increment(&mut connection, &[&caller_key, "shared", "shared", &caller_key]).await?;
            ensure!([counts[0], counts[3]] == [2 * round - 1, 2 * round], "{counts:?}");
            shared_counts.extend_from_slice(&counts[1..3]);
        }
        ensure!(
            shared_counts.is_sorted(),
            "a connection got counts out of order: {shared_counts:?}"
        );
        Ok(shared_counts)
    });

    // Six callers made ten increments each, and every value must have been returned once.
    let mut all_counts = try_join_all(callers).await?.concat();
    all_counts.sort_unstable();
    ensure!(all_counts == (1..=60).collect::<Vec<_>>(), "{all_counts:?}");
    Ok(())
}

#[tokio::test]
async fn pipelined_scripts_share_log_entries_and_fail_independently() -> Result<()> {
    let world = start_multi_region(&[]).await?;
    let leader = world.cluster.leader(STARTUP_TIMEOUT).await?;
    let mut connection = connect_redis(&world, (leader + 1) % 3).await?;
    let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();

    let commands_before = world.applied_commands(leader).await?;
    let counts =
        increment(&mut connection, &keys.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    let commands = world.applied_commands(leader).await? - commands_before;
    ensure!(counts == [1; 40] && commands < 30, "{counts:?} in {commands} commands");

    // A failing script must not affect its neighbours in the pipeline.
    let count = vec!["EVAL", INCREMENT_SCRIPT, "1", "0"];
    let unknown_script = vec!["EVALSHA", "nothing", "0"];
    let failing_script = vec!["EVAL", "error('no')", "0"];
    let replies = connection
        .ask(&[count.clone(), unknown_script, count.clone(), failing_script, count])
        .await?;
    use RedisReply::{Error, Int};
    ensure!(matches!(replies[..], [Int(2), Error(_), Int(3), Error(_), Int(4)]), "{replies:?}");
    Ok(())
}

#[tokio::test]
async fn pipelined_script_counts_only_once_towards_the_rate_limit() -> Result<()> {
    let world = start_multi_region(&["--limits", r#"[{ tenant = "*", per_second = 50 }]"#]).await?;
    let mut connection =
        connect_redis(&world, (world.cluster.leader(STARTUP_TIMEOUT).await? + 1) % 3).await?;

    // The 40 scripts don't fit into one log entry, so most of them need several attempts to get
    // into a batch. If the node counted each attempt, it would exceed the rate limit of 50 per
    // second.
    let keys: Vec<String> = (0..40).map(|key| key.to_string()).collect();
    let counts =
        increment(&mut connection, &keys.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    ensure!(counts == [1; 40], "{counts:?}");
    Ok(())
}

#[tokio::test]
async fn script_queued_at_a_frozen_leader_does_not_run_after_later_commands() -> Result<()> {
    let mut world = start_multi_region(&[]).await?;
    let leader = world.cluster.leader(STARTUP_TIMEOUT).await?;

    // Run scripts on the same key from all nodes at once. After such conflicts, the followers
    // forward scripts for this key to the leader instead of running them locally.
    let competing_callers = (0..3).map(async |node| {
        let mut connection = connect_redis(&world, node).await?;
        for _ in 0..8 {
            increment(&mut connection, &["shared"]).await?;
        }
        anyhow::Ok(connection)
    });
    let mut connection = try_join_all(competing_callers).await?.swap_remove((leader + 1) % 3);

    world.cluster.process(leader).freeze()?;
    // The follower forwards this script to the frozen leader. The script then either runs once a
    // new leader is elected, or fails with an unknown outcome.
    connection.ask(&[vec!["EVAL", INCREMENT_SCRIPT, "1", "shared"]]).await?;
    let set = connection.ask(&[vec!["SET", "shared", "1000"]]).await?;
    ensure!(set == [RedisReply::Ok], "{set:?}");

    // Resume the old leader, which must discard the script that is still queued there. If it ran
    // that script, the increment below would return 1002 instead of 1001.
    world.cluster.process(leader).thaw()?;
    world.cluster.wait_ready(STARTUP_TIMEOUT).await?;
    let counts = increment(&mut connect_redis(&world, leader).await?, &["shared"]).await?;
    ensure!(counts == [1001], "{counts:?}");
    Ok(())
}

#[tokio::test]
async fn lagging_node_revokes_a_reference_token_whose_kind_it_does_not_know_yet() -> Result<()> {
    const TOKEN: &str = "at-3f1c8a52b7d94e60a1c5d2e8";
    let world = start_multi_region(&[]).await?;
    let leader = world.cluster.leader(STARTUP_TIMEOUT).await?;
    // Node 0 is the centre, so it leads or is about to.
    let follower = if leader == 2 { 1 } else { 2 };
    let admin = world.cluster.client(leader)?.admin();
    let tenant = world.cluster.client(follower)?.tenant(TENANT)?;

    let secret = OauthSecret::random(&OsEntropy)?;
    let mut support = OauthClient::new(TENANT, "support");
    support.revoke = OauthReach::Any;
    admin.set_oauth_client(&support, Some((secret.hash(), None)), CALL_TIMEOUT).await?;
    let key = KeyDigest(opaque_digest(TOKEN).context("the token is too short")?.0);
    let record = NewRecord::new("at", key).value(r#"{"client_id":"web"}"#);
    tenant.put_record(record.lifetime(Duration::from_secs(600)), CALL_TIMEOUT).await?;
    tenant.get_record("at", key, Consistency::Linearizable, CALL_TIMEOUT).await?;

    // The first revocation finds no kind, and the follower remembers that.
    let url = format!("{}/oauth2/revoke", world.cluster.endpoints()[follower]);
    let form = format!("token={TOKEN}&client_id=support&client_secret={}", secret.reveal());
    let revoke =
        || Command::new("curl").args(["-sS", "--fail-with-body", "--data", &form, &url]).spawn();
    ensure!(revoke()?.wait().await?.success(), "the first revocation failed");

    // The follower misses the only client that names the token's kind.
    world.cluster.cut_off(Some(follower))?;
    let mut web = OauthClient::new(TENANT, "web");
    web.introspect = OauthReach::Own;
    web.access_token_kind = Some("at".to_owned());
    admin.set_oauth_client(&web, Some((secret.hash(), None)), CALL_TIMEOUT).await?;

    let mut revocation = revoke()?;
    // The partition lasts for one more commit, during which the request arrives.
    admin.create_tenant("other", SettingsChange::new(), CALL_TIMEOUT).await?;
    world.cluster.cut_off(None)?;
    ensure!(revocation.wait().await?.success(), "the revocation failed");

    let result = tenant.get_record("at", key, Consistency::Linearizable, CALL_TIMEOUT).await;
    let error = result.err().context("the record was not deleted")?;
    ensure!(error.refusal() == Some(&Refusal::NotFound), "{error}");
    Ok(())
}
