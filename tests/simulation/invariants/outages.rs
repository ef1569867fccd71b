//! An outage that outlasts the grace logs nobody out, and every thief is still caught.

use std::time::Duration;

use anyhow::{Result, ensure};
use jeton_core::level::Level;
use jeton_harness::outage_logins::OutageLogins;
use tokio::time::sleep;

use crate::callers::{Callers, PATIENCE};
use crate::stage::Order;
use crate::world::now;

const GRACE: Duration = Duration::from_secs(4);

/// Goes through two outages: in one the leader survives, and in the other no node does.
pub async fn holds(callers: &Callers) -> Result<()> {
    callers.stage.order(Order::Calm).await;
    let until = now() + PATIENCE;
    while callers.of_leader().await?.1.level < Level::OF_INTERRUPTED_GRACE.0 {
        ensure!(now() < until, "the level doesn't rise");
        sleep(Duration::from_millis(100)).await;
    }
    for leader_survives in [true, false] {
        let (leader, _) = callers.of_leader().await?;
        let mut logins = OutageLogins::new(callers.tenant()?, GRACE).await?;
        callers.stage.order(Order::OutageBeside(leader_survives.then_some(leader))).await;
        logins.fail().await?;
        callers.stage.order(Order::Calm).await;
        logins.retry().await?;
        // No caller writes meanwhile, and that must not look like another outage.
        sleep(logins.graces_end()).await;
        callers.stage.count(logins.check().await?);
    }
    Ok(())
}
