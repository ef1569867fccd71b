//! Measures how long callers wait when the leader's region becomes unreachable.
//!
//! The region's processes are frozen, so their connections stay open, as in a network partition.

use std::time::Duration;

use anyhow::Result;
use futures::future::{BoxFuture, FutureExt as _, join_all};
use jeton_client::NewFamily;
use jeton_core::reply::RedisReply;
use jeton_nodes::cluster::Cluster;
use jeton_nodes::distances::RoundTrips;
use tokio::time::{Instant, sleep};

use super::visit::RegionClients;
use super::{WARMUP, make_leader, percentile};
use crate::bench::nodes::{CLIENT, STEP_TIMEOUT};
use crate::bench::report::micros;
use crate::demo::random_seed;
use jeton_cli_base::output::CliOutput;

/// The client libraries' default timeout per call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The results of the calls that were sent just as the leader's region became unreachable.
#[derive(Default)]
pub struct OutageResults {
    /// The sorted latencies of the successful calls.
    latencies: Vec<Duration>,
    failed_count: usize,
}

/// Returns the nodes in the leader's region.
pub fn leader_region_nodes(trips: &RoundTrips, nodes: usize, leader: usize) -> Vec<usize> {
    // Nodes are assigned to regions round-robin, and the leader is its region's first node.
    (leader..nodes).step_by(trips.regions()).collect()
}

/// Freezes the leader's region `repetitions` times. During each outage, times one read and one
/// write from every other region, both through the client library and through the Redis protocol.
pub async fn measure(
    cluster: &mut Cluster,
    round_trips: &RoundTrips,
    leader: usize,
    repetitions: u8,
) -> Result<OutageResults> {
    // A region's index is also the index of its first node.
    let other_regions = (0..round_trips.regions()).filter(|node| *node != leader);
    let other_regions =
        other_regions.map(|node| RegionClients::new(cluster, node)).collect::<Result<Vec<_>>>()?;
    let nodes_to_freeze = leader_region_nodes(round_trips, cluster.len(), leader);

    let mut outages = OutageResults::default();
    for _ in 0..repetitions {
        make_leader(cluster, leader).await?;

        // Prepare the calls. They don't start until they are awaited below.
        let mut calls: Vec<BoxFuture<'_, bool>> = Vec::new();
        for region in &other_regions {
            let login = region.tenant.create_family(NewFamily::new("waits", CLIENT), CALL_TIMEOUT);
            calls.push(login.map(|result| result.is_ok()).boxed());
            // The read asks for the current log position.
            calls.push(region.tenant.position(CALL_TIMEOUT).map(|result| result.is_ok()).boxed());
            for command in [vec!["SET", "waits", "1"], vec!["GET", "waits"]] {
                let mut redis = region.redis().await?;
                let request = async move { redis.ask(&[command]).await };
                let is_success = |replies: Vec<_>| !matches!(replies[..], [RedisReply::Error(_)]);
                calls.push(request.map(move |result| result.is_ok_and(is_success)).boxed());
            }
        }

        // Start the outage at a random point between two heartbeats.
        sleep(WARMUP + Duration::from_millis(random_seed()? % 1_000)).await;
        nodes_to_freeze.iter().try_for_each(|node| cluster.process(*node).freeze())?;

        let started_at = Instant::now();
        let results =
            join_all(calls.into_iter().map(async |call| call.await.then(|| started_at.elapsed())))
                .await;
        for result in results {
            match result {
                Some(latency) => outages.latencies.push(latency),
                None => outages.failed_count += 1,
            }
        }

        // Let the cluster recover before the next outage.
        nodes_to_freeze.iter().try_for_each(|node| cluster.process(*node).thaw())?;
        sleep(WARMUP).await;
        cluster.wait_ready(STEP_TIMEOUT).await?;
    }

    outages.latencies.sort_unstable();
    Ok(outages)
}

impl OutageResults {
    /// Adds the outage measurements to the benchmark's output.
    pub fn add_to(&self, output: CliOutput) -> CliOutput {
        let median = percentile(&self.latencies, 50);
        let max_latency = self.latencies.last().copied().unwrap_or_default();
        let failed_count = self.failed_count;
        let call_count = self.failed_count + self.latencies.len();

        output
            .json("outage_calls", call_count)
            .json("outage_calls_failed", failed_count)
            .json("outage_p50_us", micros(median))
            .json("outage_max_us", micros(max_latency))
            .note(format!(
                "Without the leader's region, {failed_count} of {call_count} calls failed. The \
                 others waited {} ms in the median, and {} ms at most.",
                median.as_millis(),
                max_latency.as_millis()
            ))
    }
}
