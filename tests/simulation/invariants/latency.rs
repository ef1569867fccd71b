//! In a fault-free multi-region cluster, leadership moves to the centre and stays there. Each read
//! and write then takes one round trip. If the leader becomes unreachable, a write completes well
//! within the clients' 5 s timeout.

use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_client::{NewRecord, digest};
use tokio::time::sleep;

use crate::callers::{Callers, PATIENCE};
use crate::regions::Regions;
use crate::stage::Order;
use crate::world::now;

/// The timeout for leadership to reach the centre. A move takes 30 s, or twice that after a recent
/// move.
const AT_CENTRE_WITHIN: Duration = Duration::from_secs(75);
/// The allowance for fsync, batching and jitter, which the simulation rounds up to whole ticks. It
/// is less than any round trip.
const SLACK: Duration = Duration::from_millis(35);
/// The maximum failover time: three missed heartbeats, an election, and the new leader's first
/// entry.
const FAILOVER_MAX: Duration = Duration::from_millis(3_500);
/// The number of calls whose median latency is checked.
const CALLS: usize = 5;

pub async fn holds(callers: &Callers) -> Result<()> {
    // An operator who changes the members also chooses the leader.
    let Some(regions) = callers.cluster.regions.filter(|_| !callers.cluster.changes) else {
        return Ok(());
    };
    let until = now() + AT_CENTRE_WITHIN;
    while !Regions::is_at_centre(callers.of_leader().await?.0) {
        ensure!(now() < until, "the leader does not go to the centre");
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(2)).await;
    let (leader, before) = callers.of_leader().await?;
    for node in callers.founders() {
        let tenant = callers.tenant_on(node)?;
        let mut writes = Vec::new();
        let mut reads = Vec::new();
        for _ in 0..CALLS {
            let begun = now();
            tenant.put_record(NewRecord::new("timed", digest("timed")), PATIENCE).await?;
            let written = now();
            tenant.position(PATIENCE).await?;
            writes.push(written - begun);
            reads.push(now() - written);
        }
        let at_most = regions.between(node, leader).max(regions.shortest()) + SLACK;
        for (calls, mut times) in [("writes", writes), ("reads", reads)] {
            times.sort_unstable();
            ensure!(
                times[CALLS / 2] <= at_most,
                "{calls} at node {node} take {times:?}, over {at_most:?}"
            );
        }
    }
    let (_, after) = callers.of_leader().await?;
    ensure!(after.term == before.term, "a calm cluster has elected another leader");

    callers.stage.order(Order::CutOff(leader)).await;
    let begun = now();
    let node = 1;
    callers.tenant_on(node)?.put_record(NewRecord::new("timed", digest("timed")), PATIENCE).await?;
    let took = now() - begun;
    ensure!(took <= FAILOVER_MAX, "without the leader, a write at node {node} takes {took:?}");
    super::rivals::holds(callers, leader).await
}
