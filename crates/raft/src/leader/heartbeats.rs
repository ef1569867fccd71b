//! Sends the leader's heartbeats.
//!
//! openraft waits one heartbeat interval for the answer to a heartbeat. A later answer renews
//! nothing. With longer round trips, an idle leader would lose its lease and refuse all writes. Its
//! followers would still receive its heartbeats and never stand for election. So openraft is
//! configured with a longer interval, and this module sends the heartbeats at the configured one.
//! While one is under way to a follower, the next one waits for its answer.

use tokio::time::{MissedTickBehavior, interval};

use crate::replica::Replica;

/// Sends heartbeats while this node leads.
pub(crate) async fn run(replica: &Replica) {
    let mut leadership = replica.watch_leadership();
    let mut beats = interval(replica.config().timers.heartbeat);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        if leadership.wait_for(|now| now.leads()).await.is_err() {
            return;
        }
        beats.tick().await;
        // An error means that consensus has stopped.
        if replica.raft().trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
