//! One simulated user of `jeton bench regions`. The user makes one call of every kind in sequence,
//! and each response is verified.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jeton_client::{
    Acquisition, Check, Config, NewFamily, NewLease, RedisConnection, RotateContext, Rotation,
    Tenant, Validation,
};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisReply;
use jeton_nodes::cluster::Cluster;
use tokio::time::Instant;

use crate::bench::nodes::{CLIENT, STEP_TIMEOUT, TENANT};
use crate::bench::operations::consume;

/// The names of the calls that each simulated user makes, in order.
/// [`RegionClients::simulate_user`] must record its latencies in the same order.
pub const CALLS: [&str; 13] = [
    "create a family",
    "rotate",
    "replay a rotation",
    "validate",
    "put a code",
    "consume a code",
    "acquire a lock",
    "release a lock",
    "log a user out",
    "Redis SET",
    "Redis GET",
    "script, own key",
    "script, shared key",
];
/// A typical rate limiter's script.
const RATE_LIMIT_SCRIPT: &str =
    "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000) return n";

/// The clients for one region's node.
pub struct RegionClients {
    pub tenant: Tenant,
    config: Config,
}

impl RegionClients {
    pub fn new(cluster: &Cluster, node: usize) -> Result<Self> {
        let config = cluster.config(vec![cluster.endpoints().swap_remove(node)]);
        Ok(Self { tenant: cluster.client(node)?.tenant(TENANT)?, config })
    }

    /// Opens a Redis-protocol connection to this region's node.
    pub async fn redis(&self) -> Result<RedisConnection> {
        Ok(RedisConnection::log_in(&self.config, &TenantId::new(TENANT)?).await?)
    }

    /// Makes the [`CALLS`] for the user `user`, and returns their latencies.
    pub async fn simulate_user(&self, user: &str) -> Result<Vec<Duration>> {
        let tenant = &self.tenant;
        let mut redis = self.redis().await?;
        let mut latencies = Vec::new();
        let mut call_started_at = Instant::now();
        // Each latency is the time since the previous one was recorded, or since the start.
        let mut record_latency = || {
            latencies.push(call_started_at.elapsed());
            call_started_at = Instant::now();
        };

        let first_token =
            tenant.create_family(NewFamily::new(user, CLIENT), STEP_TIMEOUT).await?.token;
        record_latency();

        let rotation =
            tenant.rotate(&first_token, RotateContext::new(CLIENT), STEP_TIMEOUT).await?;
        let Rotation::Rotated(successor) = rotation else {
            bail!("a rotation returned {rotation:?}")
        };
        record_latency();

        // Present the old token again, as a client does that has lost the response.
        let replay = tenant.rotate(&first_token, RotateContext::new(CLIENT), STEP_TIMEOUT).await?;
        ensure!(matches!(replay, Rotation::Replayed(_)), "a replay returned {replay:?}");
        record_latency();

        let validation = tenant.validate(&successor.token, Check::default(), STEP_TIMEOUT).await?;
        ensure!(matches!(validation, Validation::Active(_)), "a current token is {validation:?}");
        record_latency();

        consume::put(tenant, user.to_owned()).await?;
        record_latency();
        consume::consume(tenant, user).await?;
        record_latency();

        let Acquisition::Granted(lease) = tenant.acquire(NewLease::new(user), STEP_TIMEOUT).await?
        else {
            bail!("a free lock was not granted")
        };
        record_latency();
        ensure!(lease.release(STEP_TIMEOUT).await?, "a lease was lost while it was held");
        record_latency();

        tenant.log_out(user, None, STEP_TIMEOUT).await?;
        record_latency();

        let commands = [
            vec!["SET", user, "1", "EX", "600"],
            vec!["GET", user],
            vec!["EVAL", RATE_LIMIT_SCRIPT, "1", user],
            vec!["EVAL", RATE_LIMIT_SCRIPT, "1", "shared"],
        ];
        for command in commands {
            let replies = redis.ask(std::slice::from_ref(&command)).await?;
            let has_failed = matches!(replies[..], [RedisReply::Error(_) | RedisReply::Nil]);
            ensure!(!has_failed, "{} returned {replies:?}", command[0]);
            record_latency();
        }
        Ok(latencies)
    }
}
