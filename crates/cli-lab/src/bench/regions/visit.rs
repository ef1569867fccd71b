//! Makes one call of every kind in sequence, and verifies each response.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jeton_client::{
    Acquisition, Check, Config, NewFamily, NewLease, RedisConnection, RotateContext, Rotation,
    Tenant, Validation,
};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisAnswer;
use jeton_harness::cluster::Cluster;
use tokio::time::Instant;

use crate::bench::nodes::{CLIENT, PATIENCE, TENANT};
use crate::bench::operations::consume;

/// The calls of a visit, in order.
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
const COUNT: &str =
    "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000) return n";

/// The clients for one region's node.
pub struct Region {
    pub tenant: Tenant,
    config: Config,
}

impl Region {
    pub fn at(cluster: &Cluster, node: usize) -> Result<Self> {
        let config = cluster.config(vec![cluster.endpoints().swap_remove(node)]);
        Ok(Self { tenant: cluster.client(node)?.tenant(TENANT)?, config })
    }

    /// Opens a connection of the Redis protocol.
    pub async fn redis(&self) -> Result<RedisConnection> {
        Ok(RedisConnection::log_in(&self.config, &TenantId::new(TENANT)?).await?)
    }

    /// Makes the [`CALLS`] for the user `name`, and returns their latencies.
    pub async fn visit(&self, name: &str) -> Result<Vec<Duration>> {
        let tenant = &self.tenant;
        let mut redis = self.redis().await?;
        let mut times = Vec::new();
        let mut last = Instant::now();
        let mut lap = || times.push(std::mem::replace(&mut last, Instant::now()).elapsed());

        let first = tenant.create_family(NewFamily::new(name, CLIENT), PATIENCE).await?.token;
        lap();
        let rotated = tenant.rotate(&first, RotateContext::new(CLIENT), PATIENCE).await?;
        let Rotation::Rotated(second) = rotated else { bail!("a rotation returned {rotated:?}") };
        lap();
        let replayed = tenant.rotate(&first, RotateContext::new(CLIENT), PATIENCE).await?;
        ensure!(matches!(replayed, Rotation::Replayed(_)), "a replay returned {replayed:?}");
        lap();
        let found = tenant.validate(&second.token, Check::default(), PATIENCE).await?;
        ensure!(matches!(found, Validation::Active(_)), "a current token is {found:?}");
        lap();
        consume::put(tenant, name.to_owned()).await?;
        lap();
        consume::consume(tenant, name).await?;
        lap();
        let Acquisition::Granted(lease) = tenant.acquire(NewLease::new(name), PATIENCE).await?
        else {
            bail!("a free lock was not granted")
        };
        lap();
        ensure!(lease.release(PATIENCE).await?, "a lease was lost while it was held");
        lap();
        tenant.log_out(name, None, PATIENCE).await?;
        lap();
        let commands = [
            vec!["SET", name, "1", "EX", "600"],
            vec!["GET", name],
            vec!["EVAL", COUNT, "1", name],
            vec!["EVAL", COUNT, "1", "shared"],
        ];
        for words in commands {
            let answers = redis.ask(std::slice::from_ref(&words)).await?;
            let failed = matches!(answers[..], [RedisAnswer::Error(_) | RedisAnswer::Nil]);
            ensure!(!failed, "{} returned {answers:?}", words[0]);
            lap();
        }
        Ok(times)
    }
}
