//! With a connected majority, writes succeed within three election timeouts, and a new leader
//! isn't replaced for trouble that it had before its election.

use std::time::Duration;

use anyhow::Result;
use futures::future::{FutureExt as _, select_ok};
use jeton_client::{NewRecord, Tenant, digest};
use jeton_harness::uphold;
use jeton_server::config::Timing;
use rand::Rng as _;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::world::{choose, now};

/// The time that HTTP/2 keepalive pings need to detect that a one-way partition has broken a
/// connection.
const FAILURE_DETECTION_DELAY: Duration = Duration::from_secs(2);
/// The time in which every node notices that it can't serve, or that its clock is wrong.
const TROUBLE_DURATION: Duration = Duration::from_secs(8);
/// With slow disks, a failover may take as long as this many fsyncs.
const SLOW_FAILOVER_FSYNCS_MAX: u32 = 25;

/// Returns the maximum time until an unreachable leader is replaced.
fn election_timeout(timing: Timing) -> Duration {
    match timing {
        Timing::Local => Duration::from_millis(800),
        Timing::Regions => Duration::from_secs(4),
    }
}

/// Returns the maximum time from the end of all faults to the first successful write.
pub fn recovery_timeout(timing: Timing) -> Duration {
    election_timeout(timing) * 3 + FAILURE_DETECTION_DELAY
}

/// Retries a write through all `tenants` concurrently, and returns the time until the first
/// success. Fails if that exceeds `timeout`.
async fn time_first_write(tenants: &[Tenant], timeout: Duration) -> Result<Duration> {
    let started_at = now();
    let attempts = tenants.iter().map(|tenant| {
        async move {
            loop {
                let new = NewRecord::new("alive", digest("alive"));
                match tenant.put_record(new, Duration::from_millis(300)).await {
                    Ok(_) => return Ok(()),
                    Err(error) if now() > started_at + timeout => return Err(error),
                    Err(_) => sleep(Duration::from_millis(10)).await,
                }
            }
        }
        .boxed_local()
    });

    let write_latency = select_ok(attempts).await.map(|_| now() - started_at);
    let is_within_timeout = write_latency.as_ref().is_ok_and(|elapsed| *elapsed <= timeout);
    uphold!(
        Availability,
        is_within_timeout,
        "no write succeeds within {timeout:?}: {write_latency:?}"
    );
    Ok(write_latency?)
}

/// Returns one tenant handle for each of `nodes`. Each handle sends its calls only to its own node.
fn tenants(callers: &Callers, nodes: &[usize]) -> Result<Vec<Tenant>> {
    nodes.iter().map(|node| callers.tenant_on(*node)).collect()
}

pub async fn verify(callers: &Callers) -> Result<()> {
    let timeout = election_timeout(callers.cluster.timing) * 3;
    callers.control.request(FaultRequest::HealAll).await;
    let nodes = callers.voters();
    let after_faults =
        time_first_write(&tenants(callers, &nodes)?, recovery_timeout(callers.cluster.timing))
            .await?;

    // Without the leader, the remaining nodes must elect another one in time.
    let (leader, _) = callers.leader_status().await?;
    callers.control.request(FaultRequest::Isolate(leader)).await;
    let others: Vec<usize> = nodes.into_iter().filter(|node| *node != leader).collect();
    let without_leader = time_first_write(&tenants(callers, &others)?, timeout).await?;

    println!("writes after {after_faults:?}, and {without_leader:?} without the leader");
    callers.control.request(FaultRequest::HealAll).await;
    Ok(())
}

/// Stops the leader while each fsync takes `fsync_time`, and checks that a write succeeds in time.
pub async fn check_slow_election(callers: &Callers, fsync_time: Duration) -> Result<()> {
    let set_fsync_time =
        |time| callers.machines.iter().for_each(|machine| machine.extra_fsync_time.set(time));
    let (leader, followers) = callers.leader_and_followers().await?;
    set_fsync_time(fsync_time);
    sleep(choose(|rng| rng.random_range(Duration::ZERO..fsync_time * 10))).await;

    callers.control.request(FaultRequest::Stop(leader)).await;
    let started_at = now();
    let limit = fsync_time * SLOW_FAILOVER_FSYNCS_MAX;
    let tenant = callers.tenant_on(followers[0])?;
    let write = tenant.put_record(NewRecord::new("alive", digest("alive")), limit).await;
    uphold!(Availability, write.is_ok(), "no write succeeds within {limit:?}: {write:?}");
    println!("writes after {:?} with fsyncs of {fsync_time:?}", now() - started_at);

    set_fsync_time(Duration::ZERO);
    callers.control.request(FaultRequest::Start(leader)).await;
    sleep(TROUBLE_DURATION).await;
    Ok(())
}

/// Drops all packets between the nodes, so that no node can serve and all connections stay silent.
/// Then stops the leader, and checks that a successor is elected in time, and stays.
pub async fn check_recovery_from_silence(callers: &Callers) -> Result<()> {
    let (leader, followers) = callers.leader_and_followers().await?;
    callers.control.request(FaultRequest::DropAllPackets).await;
    sleep(TROUBLE_DURATION).await;
    callers.control.request(FaultRequest::Stop(leader)).await;
    callers.control.request(FaultRequest::HealAll).await;
    check_first_leader_stays(callers, &followers).await
}

/// Corrects the followers' wrong clocks just as the leader fails. Checks that its successor stays,
/// although the former leader has judged that node's clock to be wrong.
pub async fn check_recovery_from_wrong_clocks(callers: &Callers) -> Result<()> {
    let (leader, followers) = callers.leader_and_followers().await?;
    // With errors in both directions, the median is the leader's clock.
    for (&node, ahead_ms) in followers.iter().zip([60_000, -60_000].into_iter().cycle()) {
        callers.machine(node).set_clock(ahead_ms);
    }
    sleep(TROUBLE_DURATION).await;

    followers.iter().for_each(|node| callers.machine(*node).set_clock(0));
    callers.control.request(FaultRequest::Stop(leader)).await;
    check_first_leader_stays(callers, &followers).await
}

/// Checks that a write succeeds in time, and that no election follows it.
async fn check_first_leader_stays(callers: &Callers, nodes: &[usize]) -> Result<()> {
    time_first_write(&tenants(callers, nodes)?, recovery_timeout(callers.cluster.timing)).await?;
    let admin = callers.client(nodes[0]).admin();
    let term = callers.leader_status().await?.1.term;
    sleep(TROUBLE_DURATION).await;
    let later_term = admin.status(CALL_TIMEOUT).await?.term;
    uphold!(Stability, later_term == term, "the leader of term {term} was replaced");
    Ok(())
}
