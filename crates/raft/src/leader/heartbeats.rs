//! Sends the leader's heartbeats.
//!
//! openraft uses its heartbeat interval also as the timeout for a heartbeat's response, and a late
//! response doesn't renew the leader's lease. If round trips were longer than that interval, an
//! idle leader would lose its lease and refuse all writes. Its followers would still receive
//! heartbeats and never campaign. So openraft is configured with a longer interval, and this module
//! triggers the heartbeats at the intended one. At most one heartbeat per follower is in flight.

use tokio::time::{MissedTickBehavior, interval};

use crate::replica::Replica;

/// Sends heartbeats while this node leads.
pub(crate) async fn run(replica: &Replica) {
    let mut leadership = replica.watch_leadership();
    let mut ticks = interval(replica.config().timers.heartbeat);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        if leadership.wait_for(|current| current.is_leader()).await.is_err() {
            return;
        }

        ticks.tick().await;
        // An error means that consensus has stopped.
        if replica.raft().trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
