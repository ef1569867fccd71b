//! Checks outages that last longer than the grace. A refresh that is retried after the outage must
//! not count as reuse, but the reuse of a stolen token must still be detected.

use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_core::level::Level;
use jeton_harness::outage_logins::OutageLogins;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers, TENANT, connect};
use crate::control::FaultRequest;
use crate::plan::Feature;
use crate::world::now;

const GRACE: Duration = Duration::from_secs(4);

/// Cuts the power of all nodes, or of all except the leader. The apps call only `nodes`.
pub async fn verify(callers: &Callers, nodes: &[usize], spares_leader: bool) -> Result<()> {
    let tenant = connect(nodes.iter().copied()).await?.tenant(TENANT)?;
    let deadline = now() + CALL_TIMEOUT;
    while callers.leader_status().await?.1.level < Level::OF_INTERRUPTED_GRACE.0 {
        ensure!(now() < deadline, "the level doesn't rise");
        sleep(Duration::from_millis(100)).await;
    }

    let (leader, _) = callers.leader_status().await?;
    let mut logins = OutageLogins::new(tenant, GRACE).await?;

    callers.control.request(FaultRequest::OutageExcept(spares_leader.then_some(leader))).await;
    callers.control.features.during(Feature::Outages, logins.refresh_during_outage()).await?;
    callers.control.request(FaultRequest::RestorePower).await;
    logins.retry().await?;

    // Let the grace expire. If no caller writes meanwhile, the cluster must not mistake this
    // idle time for another outage.
    sleep(logins.max_grace()).await;
    callers.control.add_operations(logins.check().await?);
    Ok(())
}
