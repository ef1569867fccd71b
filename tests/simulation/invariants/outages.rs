//! Checks outages that last longer than the grace. A refresh that is retried after the outage must
//! not count as reuse, but the reuse of a stolen token must still be detected.

use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_core::level::Level;
use jeton_harness::outage_logins::OutageLogins;
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::world::now;

const GRACE: Duration = Duration::from_secs(4);

/// Tests two outages. In the first, only the leader keeps running. In the second, all nodes lose
/// power.
pub async fn verify(callers: &Callers) -> Result<()> {
    callers.control.request(FaultRequest::HealAll).await;
    let deadline = now() + CALL_TIMEOUT;
    while callers.leader_status().await?.1.level < Level::OF_INTERRUPTED_GRACE.0 {
        ensure!(now() < deadline, "the level doesn't rise");
        sleep(Duration::from_millis(100)).await;
    }

    for leader_survives in [true, false] {
        let (leader, _) = callers.leader_status().await?;
        let mut logins = OutageLogins::new(callers.tenant()?, GRACE).await?;

        callers
            .control
            .request(FaultRequest::OutageExcept(leader_survives.then_some(leader)))
            .await;
        logins.refresh_during_outage().await?;
        callers.control.request(FaultRequest::HealAll).await;
        logins.retry().await?;

        // Let the grace expire. No caller writes meanwhile, and the cluster must not mistake this
        // idle time for another outage.
        sleep(logins.max_grace()).await;
        callers.control.add_operations(logins.check().await?);
    }
    Ok(())
}
