//! With a connected majority, writes succeed within three election timeouts.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{FutureExt as _, select_ok};
use jeton_client::{NewRecord, Tenant, digest};
use jeton_server::config::Timing;

use crate::callers::Callers;
use crate::control::FaultRequest;
use crate::world::now;

/// The time that HTTP/2 keepalive pings need to detect that a one-way partition has broken a
/// connection.
const FAILURE_DETECTION_DELAY: Duration = Duration::from_secs(2);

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
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        }
        .boxed_local()
    });

    let write_latency = select_ok(attempts).await.map(|_| now() - started_at);
    let is_within_timeout = write_latency.as_ref().is_ok_and(|elapsed| *elapsed <= timeout);
    ensure!(is_within_timeout, "no write succeeds within {timeout:?}: {write_latency:?}");
    Ok(write_latency?)
}

/// Returns one tenant handle for each of `nodes`. Each handle sends its calls only to its own node.
fn tenants(callers: &Callers, nodes: &[usize]) -> Result<Vec<Tenant>> {
    nodes.iter().map(|node| callers.tenant_on(*node)).collect()
}

pub async fn verify(callers: &Callers) -> Result<()> {
    let timeout = election_timeout(callers.cluster.timing) * 3;
    callers.control.request(FaultRequest::HealAll).await;
    let nodes = callers.initial_voters();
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
