//! Checks latencies in a cluster that spans several regions. Without faults, the leadership must
//! move to the centre and stay there, and each read and write must then take one round trip. If the
//! leader becomes unreachable, a write must still complete well within the clients' 5 s timeout.

use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_client::{NewRecord, digest};
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::regions::RegionRoundTrips;
use crate::world::now;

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
/// The number of calls whose median latency is checked.
const SAMPLE_COUNT: usize = 5;

pub async fn verify(callers: &Callers) -> Result<()> {
    // Skip this check if the simulated cluster has only one region. Also skip it if the simulation
    // changes the membership, because the test then chooses the leader itself.
    let Some(regions) = callers.cluster.regions.filter(|_| !callers.cluster.changes_members) else {
        return Ok(());
    };

    let deadline = now() + LEADER_MOVE_TIMEOUT;
    while !RegionRoundTrips::is_at_centre(callers.leader_status().await?.0) {
        ensure!(now() < deadline, "the leader does not go to the centre");
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(2)).await;

    // On every node, the median read and the median write must take one round trip.
    let (leader, before) = callers.leader_status().await?;
    for node in callers.initial_voters() {
        let tenant = callers.tenant_on(node)?;
        let mut writes = Vec::new();
        let mut reads = Vec::new();
        for _ in 0..SAMPLE_COUNT {
            let started_at = now();
            tenant.put_record(NewRecord::new("timed", digest("timed")), CALL_TIMEOUT).await?;
            let written_at = now();
            tenant.position(CALL_TIMEOUT).await?;
            writes.push(written_at - started_at);
            reads.push(now() - written_at);
        }

        let limit =
            regions.round_trip(node, leader).max(regions.shortest_round_trip()) + LATENCY_MARGIN;
        for (calls, mut times) in [("writes", writes), ("reads", reads)] {
            times.sort_unstable();
            ensure!(
                times[SAMPLE_COUNT / 2] <= limit,
                "{calls} at node {node} take {times:?}, over {limit:?}"
            );
        }
    }

    let (_, after) = callers.leader_status().await?;
    ensure!(after.term == before.term, "an election took place without any fault");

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
    ensure!(
        elapsed <= FAILOVER_MAX,
        "without the leader, a write at node {node} takes {elapsed:?}"
    );

    super::overlapping_elections::verify(callers, leader).await
}
