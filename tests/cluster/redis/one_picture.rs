//! Tests that all nodes name the same master, and count the same subscribers.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use jeton_client::RedisConnection;
use jeton_core::reply::RedisReply;
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use tokio::time::{Instant, sleep};

use crate::released;
use crate::upgrades::{make_leader, restart_with};
use crate::world::{CALL_TIMEOUT, STARTUP_TIMEOUT, TENANT, TestWorld, binary};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const FIND_MASTER: &str = "SENTINEL get-master-addr-by-name sessions";

/// A connection whose commands and replies are words with spaces between them.
struct Redis(RedisConnection);

impl Redis {
    /// Connects to a node, and sends `commands`.
    async fn connect(cluster: &Cluster, node: usize, commands: &[&str]) -> Result<Self> {
        let mut redis = Self(RedisConnection::connect(&cluster.endpoints()[node], None).await?);
        redis.send(&format!("AUTH {TENANT} any")).await?;
        for command in commands {
            redis.send(command).await?;
        }
        Ok(redis)
    }

    async fn send(&mut self, command: &str) -> Result<String> {
        self.send_until(command, |_| true).await
    }

    /// Repeats a command until its reply is no error, and `is_final`.
    async fn send_until(
        &mut self,
        command: &str,
        is_final: impl Fn(&str) -> bool,
    ) -> Result<String> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            let reply = self.0.ask(&[Vec::from_iter(command.split(' '))]).await?.remove(0);
            let words = to_words(&reply);
            if !matches!(reply, RedisReply::Error(_)) && is_final(&words) {
                return Ok(words);
            }
            ensure!(Instant::now() < deadline, "{command}: {words}");
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn to_words(reply: &RedisReply) -> String {
    match reply {
        RedisReply::Text(text) => String::from_utf8_lossy(text).into_owned(),
        RedisReply::Int(number) => number.to_string(),
        RedisReply::List(parts) => Vec::from_iter(parts.iter().map(to_words)).join(" "),
        other => format!("{other:?}"),
    }
}

async fn ask(cluster: &Cluster, node: usize, command: &str) -> Result<String> {
    Redis::connect(cluster, node, &[]).await?.send(command).await
}

fn host_and_port(cluster: &Cluster, node: usize) -> String {
    cluster.endpoints()[node].replace(':', " ")
}

/// Returns the master that all of `nodes` name, both as sentinels and as nodes of a Redis Cluster.
async fn agreed_master(cluster: &Cluster, nodes: &[usize]) -> Result<usize> {
    let master = ask(cluster, nodes[0], FIND_MASTER).await?;
    for &node in nodes {
        assert_eq!(ask(cluster, node, FIND_MASTER).await?, master);
        let slots = ask(cluster, node, "CLUSTER SLOTS").await?;
        ensure!(slots.starts_with(&format!("0 16383 {master} ")), "{slots}");
    }
    (0..3).find(|node| host_and_port(cluster, *node) == master).context("an unknown master")
}

#[tokio::test]
async fn all_nodes_name_one_master_until_it_fails() -> Result<()> {
    let mut cluster = TestWorld::new(&[]).await?.cluster;
    let old = agreed_master(&cluster, &[0, 1, 2]).await?;
    let others = [(old + 1) % 3, (old + 2) % 3];
    let mut listener = Redis::connect(&cluster, others[0], &["SUBSCRIBE +switch-master"]).await?;
    let mut node_redis = Redis::connect(&cluster, others[0], &["PSUBSCRIBE [-+]odown"]).await?;

    make_leader(&cluster, others[1]).await?;
    assert_eq!(agreed_master(&cluster, &[0, 1, 2]).await?, old, "after a transfer");

    cluster.kill(old).await?;
    let new = agreed_master(&cluster, &others).await?;
    assert_ne!(new, old);
    let addresses = [old, new].map(|node| host_and_port(&cluster, node)).join(" ");
    let announcement = listener.send_until("PING", |reply| !reply.starts_with("pong")).await?;
    assert_eq!(announcement, format!("message +switch-master sessions {addresses}"));
    let failure = node_redis.send_until("PING", |reply| !reply.starts_with("pong")).await?;
    let address = host_and_port(&cluster, old);
    assert_eq!(failure, format!("pmessage [-+]odown +odown master sessions {address}"));

    cluster.restart(old)?;
    cluster.wait_ready(STARTUP_TIMEOUT).await?;
    assert_eq!(agreed_master(&cluster, &[0, 1, 2]).await?, new, "after the old master's return");
    Ok(())
}

#[tokio::test]
async fn every_node_counts_the_subscribers_of_all_running_nodes() -> Result<()> {
    let mut cluster = TestWorld::new(&[]).await?.cluster;
    let mut subscribers = Vec::new();
    for node in 0..3 {
        let own_channel = format!("SUBSCRIBE only-{node}");
        let commands = ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE shard", &own_channel];
        subscribers.push(Redis::connect(&cluster, node, &commands).await?);
    }
    let _other_tenant =
        Redis::connect(&cluster, 0, &["AUTH default any", "SUBSCRIBE news"]).await?;

    let master = agreed_master(&cluster, &[0]).await?;
    for node in 0..3 {
        let mut redis = Redis::connect(&cluster, node, &[]).await?;
        for (command, expected) in [
            ("PUBSUB NUMSUB news only-1 shard", "news 3 only-1 1 shard 0"),
            ("PUBSUB SHARDNUMSUB shard", "shard 3"),
            ("PUBSUB NUMPAT", "1"),
            ("PUBSUB CHANNELS", "news only-0 only-1 only-2"),
            ("PUBSUB CHANNELS *2", "only-2"),
            ("PUBSUB SHARDCHANNELS", "shard"),
            ("PUBLISH news hello", "6"),
            ("SPUBLISH shard hello", "3"),
            // A library for Redis Cluster adds up the counts of all nodes.
            ("READONLY", "Ok"),
            ("PUBSUB NUMSUB news", if node == master { "news 3" } else { "news 0" }),
        ] {
            // On a busy machine, a count may leave out a node that lags for a moment.
            let reply = redis.send_until(command, |reply| reply == expected).await;
            reply.with_context(|| format!("expected {expected} at node {node}"))?;
        }
    }

    cluster.kill((master + 1) % 3).await?;
    let mut redis = Redis::connect(&cluster, master, &[]).await?;
    redis.send_until("PUBSUB NUMSUB news", |reply| reply == "news 2").await?;
    redis.send_until("PUBLISH news hello", |reply| reply == "4").await?;
    Ok(())
}

#[tokio::test]
#[ignore = "needs the released binaries in JETON_RELEASES"]
async fn upgraded_node_names_a_master_and_counts_subscribers_beside_older_members() -> Result<()> {
    let spec = ClusterSpec::small(released::binary("0.3.0")?, 3);
    let mut cluster = TestWorld::start(spec).await?.cluster;
    let upgraded = (cluster.leader(CALL_TIMEOUT).await? + 1) % 3;
    restart_with(&mut cluster, upgraded, &binary()?).await?;

    let _subscriber = Redis::connect(&cluster, upgraded, &["SUBSCRIBE news"]).await?;
    assert_eq!(ask(&cluster, upgraded, "PUBSUB NUMSUB news").await?, "news 1");
    assert_eq!(ask(&cluster, upgraded, "PUBLISH news hello").await?, "1");

    let master = ask(&cluster, upgraded, FIND_MASTER).await?;
    assert_eq!(master, host_and_port(&cluster, cluster.leader(CALL_TIMEOUT).await?));
    Ok(())
}
