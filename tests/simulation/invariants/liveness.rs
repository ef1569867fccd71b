//! With a connected majority, writes succeed within three election timeouts.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::{FutureExt as _, select_ok};
use jeton_client::{NewRecord, Tenant, digest};
use jeton_server::config::Timing;

use crate::callers::Callers;
use crate::stage::Order;
use crate::world::now;

/// The time that pings need to detect a connection broken by a one-way partition.
const FOUND_BROKEN: Duration = Duration::from_secs(2);

/// Returns the maximum time until an unreachable leader is replaced.
fn election(timing: Timing) -> Duration {
    match timing {
        Timing::Local => Duration::from_millis(800),
        Timing::Regions => Duration::from_secs(4),
    }
}

/// Returns the maximum time from the end of all faults to the first successful write.
pub fn recovery(timing: Timing) -> Duration {
    election(timing) * 3 + FOUND_BROKEN
}

/// Writes until one of these nodes confirms it. Returns how long that took.
async fn write(tenants: &[Tenant], at_most: Duration) -> Result<Duration> {
    let begun = now();
    let attempts = tenants.iter().map(|tenant| {
        async move {
            loop {
                let new = NewRecord::new("alive", digest("alive"));
                match tenant.put_record(new, Duration::from_millis(300)).await {
                    Ok(_) => return Ok(()),
                    Err(error) if now() > begun + at_most => return Err(error),
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        }
        .boxed_local()
    });
    let written = select_ok(attempts).await.map(|_| now() - begun);
    let timely = written.as_ref().is_ok_and(|took| *took <= at_most);
    ensure!(timely, "no write succeeds within {at_most:?}: {written:?}");
    Ok(written?)
}

/// Returns one pinned tenant handle per node.
fn tenants(callers: &Callers, nodes: &[usize]) -> Result<Vec<Tenant>> {
    nodes.iter().map(|node| callers.tenant_on(*node)).collect()
}

pub async fn holds(callers: &Callers) -> Result<()> {
    let at_most = election(callers.cluster.timing) * 3;
    callers.stage.order(Order::Calm).await;
    let nodes = callers.founders();
    let after_all = write(&tenants(callers, &nodes)?, recovery(callers.cluster.timing)).await?;
    let (leader, _) = callers.of_leader().await?;
    callers.stage.order(Order::CutOff(leader)).await;
    let others: Vec<usize> = nodes.into_iter().filter(|node| *node != leader).collect();
    let without_leader = write(&tenants(callers, &others)?, at_most).await?;
    println!("writes after {after_all:?}, and {without_leader:?} without the leader");
    callers.stage.order(Order::Calm).await;
    Ok(())
}
