//! Checks latencies in a cluster that spans several regions. Without faults, the leadership must
//! move to the centre and stay there, and each read and write must then take one round trip. If the
//! leader becomes unreachable, a write must still complete well within the clients' 5 s timeout.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use jeton_client::{NewRecord, digest};
use jeton_harness::uphold;
use rand::Rng as _;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::regions::RegionRoundTrips;
use crate::world::{choose, now};

/// The timeout for the leadership to move to the centre. The cluster waits 30 s before it moves the
/// leadership, or 60 s if the leadership has moved recently.
const LEADER_MOVE_TIMEOUT: Duration = Duration::from_secs(75);
/// The time that a call may take in addition to one round trip between regions. This margin covers
/// fsync, batching and jitter, which the simulation rounds up to whole ticks. The margin is shorter
/// than any such round trip, so a call that needs two round trips fails the check.
const LATENCY_MARGIN: Duration = Duration::from_millis(35);
/// The maximum failover time: three missed heartbeats, an election, and the new leader's first
/// entry.
const FAILOVER_MAX: Duration = Duration::from_millis(3_500);
/// The number of concurrent users at each node, each of whom writes and then reads.
const USERS_PER_NODE: usize = 16;
/// The users arrive at random times within this period.
const ARRIVAL_PERIOD: Duration = Duration::from_millis(400);

pub async fn verify(callers: &Callers) -> Result<()> {
    let regions = callers.cluster.regions.context("the cluster has only one region")?;
    let deadline = now() + LEADER_MOVE_TIMEOUT;
    while !RegionRoundTrips::is_at_centre(callers.leader_status().await?.0) {
        uphold!(Latency, now() < deadline, "the leader does not go to the centre");
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(2)).await;

    let (leader, before) = callers.leader_status().await?;
    let nodes = callers.voters().into_iter().map(|node| {
        let round_trip = regions.round_trip(node, leader).max(regions.shortest_round_trip());
        verify_calls_at(callers, node, round_trip + LATENCY_MARGIN)
    });
    try_join_all(nodes).await?;

    let (_, after) = callers.leader_status().await?;
    uphold!(Stability, after.term == before.term, "an election took place without any fault");

    // Isolate the leader, and measure how long a write through node 1 takes. Node 1 is not the
    // isolated leader, because it is outside the central region.
    callers.control.request(FaultRequest::Isolate(leader)).await;
    let started_at = now();
    let node = 1;
    callers
        .tenant_on(node)?
        .put_record(NewRecord::new("timed", digest("timed")), CALL_TIMEOUT)
        .await?;
    let elapsed = now() - started_at;
    uphold!(
        Availability,
        elapsed <= FAILOVER_MAX,
        "without the leader, a write at node {node} takes {elapsed:?}"
    );

    super::overlapping_elections::verify(callers, leader).await?;
    callers.control.request(FaultRequest::HealAll).await;
    Ok(())
}

/// Checks that even the slowest of many concurrent calls at `node` takes at most `limit`.
async fn verify_calls_at(callers: &Callers, node: usize, limit: Duration) -> Result<()> {
    let tenant = callers.tenant_on(node)?;
    let write = || tenant.put_record(NewRecord::new("timed", digest("timed")), CALL_TIMEOUT);
    // The first calls may have to open connections.
    write().await?;
    tenant.position(CALL_TIMEOUT).await?;

    let users = (0..USERS_PER_NODE).map(async |_| {
        sleep(choose(|rng| rng.random_range(Duration::ZERO..ARRIVAL_PERIOD))).await;
        let started_at = now();
        write().await?;
        let written_at = now();
        tenant.position(CALL_TIMEOUT).await?;

        for (call, time) in [("write", written_at - started_at), ("read", now() - written_at)] {
            uphold!(
                Latency,
                time <= limit,
                "a {call} at node {node} takes {time:?}, over {limit:?}"
            );
        }
        Ok(())
    });
    try_join_all(users).await.map(drop)
}
