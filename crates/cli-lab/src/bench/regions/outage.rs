//! Measures how long callers wait when the leader's region becomes unreachable.
//!
//! The region's processes are frozen, so their connections stay open, as in a network partition.

use std::time::Duration;

use anyhow::Result;
use futures::future::{BoxFuture, FutureExt as _, join_all};
use jeton_client::NewFamily;
use jeton_core::reply::RedisAnswer;
use jeton_harness::cluster::Cluster;
use jeton_harness::distances::RoundTrips;
use tokio::time::{Instant, sleep};

use super::visit::Region;
use super::{WARMUP, lead, percentile};
use crate::bench::nodes::{CLIENT, PATIENCE};
use crate::bench::report::micros;
use crate::demo::random_seed;
use jeton_cli_base::output::Printout;

/// The client libraries' default timeout per call.
const CALL_TIME: Duration = Duration::from_secs(5);

/// The results of the calls that started at the beginning of an outage.
#[derive(Default)]
pub struct Outages {
    /// The sorted latencies of the successful calls.
    waits: Vec<Duration>,
    failed: usize,
}

/// Returns the nodes in the leader's region.
pub fn silenced(trips: &RoundTrips, nodes: usize, leader: usize) -> Vec<usize> {
    (leader..nodes).step_by(trips.regions()).collect()
}

/// Simulates `times` outages. In each, all other regions read and write, through a client library
/// and through Redis commands.
pub async fn measure(
    cluster: &mut Cluster,
    trips: &RoundTrips,
    leader: usize,
    times: u8,
) -> Result<Outages> {
    let others = (0..trips.regions()).filter(|node| *node != leader);
    let others = others.map(|node| Region::at(cluster, node)).collect::<Result<Vec<_>>>()?;
    let silenced = silenced(trips, cluster.len(), leader);
    let mut outages = Outages::default();
    for _ in 0..times {
        lead(cluster, leader).await?;
        let mut calls: Vec<BoxFuture<'_, bool>> = Vec::new();
        for region in &others {
            let login = region.tenant.create_family(NewFamily::new("waits", CLIENT), CALL_TIME);
            calls.push(login.map(|it| it.is_ok()).boxed());
            calls.push(region.tenant.position(CALL_TIME).map(|it| it.is_ok()).boxed());
            for words in [vec!["SET", "waits", "1"], vec!["GET", "waits"]] {
                let mut redis = region.redis().await?;
                let asked = async move { redis.ask(&[words]).await };
                let succeeded = |answers: Vec<_>| !matches!(answers[..], [RedisAnswer::Error(_)]);
                calls.push(asked.map(move |it| it.is_ok_and(succeeded)).boxed());
            }
        }
        // Start the outage at a random point between two heartbeats.
        sleep(WARMUP + Duration::from_millis(random_seed()? % 1_000)).await;
        silenced.iter().try_for_each(|node| cluster.process(*node).freeze())?;
        let begun = Instant::now();
        let ended =
            join_all(calls.into_iter().map(async |call| call.await.then(|| begun.elapsed()))).await;
        outages.failed += ended.iter().filter(|it| it.is_none()).count();
        outages.waits.extend(ended.into_iter().flatten());
        silenced.iter().try_for_each(|node| cluster.process(*node).thaw())?;
        sleep(WARMUP).await;
        cluster.wait_ready(PATIENCE).await?;
    }
    outages.waits.sort_unstable();
    Ok(outages)
}

impl Outages {
    /// Adds the figures to the benchmark's result.
    pub fn add_to(&self, printout: Printout) -> Printout {
        let median = percentile(&self.waits, 50);
        let longest = self.waits.last().copied().unwrap_or_default();
        let failed = self.failed;
        let calls = self.failed + self.waits.len();
        printout
            .json("outage_calls", calls)
            .json("outage_calls_failed", failed)
            .json("outage_p50_us", micros(median))
            .json("outage_max_us", micros(longest))
            .note(format!(
                "Without the leader's region, {failed} of {calls} calls failed. The others waited \
                 {} ms in the median, and {} ms at most.",
                median.as_millis(),
                longest.as_millis()
            ))
    }
}
