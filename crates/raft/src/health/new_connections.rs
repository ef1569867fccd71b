//! Tests whether this node can open new connections to the other members.
//!
//! A stateful firewall lets open connections continue after its rules have changed. The cluster
//! then works until a restart or a change of leader needs a new connection.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::types::alarm::{Alarm, AlarmKind};
use crate::types::{Member, NodeId};

/// This many attempts in a row must fail, because a busy host or a lost packet can fail one.
const CONNECT_ATTEMPTS: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(2);
const ADVICE: &str =
    "stop no node until the firewalls and the host names allow new connections between peer ports";

impl HealthMonitor {
    /// Connects to each member anew, and raises an alarm for each that responds only on the
    /// connections that are already open.
    pub(crate) async fn check_new_connections(&self) {
        let members = self.replica.leadership().members;
        let peers = members.iter().filter(|(node, _)| *node != self.replica.id());
        let checks = peers.map(|(node, member)| self.check_new_connection(*node, member));
        let mut alarms: Vec<Alarm> = join_all(checks).await.into_iter().flatten().collect();

        // A refused certificate fails new connections, too, and has its own alarm.
        if !self.refused_handshakes.lock().is_empty() {
            alarms.clear();
        }
        *self.failed_connections.lock() = alarms;
    }

    async fn check_new_connection(&self, node: NodeId, member: &Member) -> Option<Alarm> {
        let mut attempt = 1;
        loop {
            let client = self.introductions.new_client();
            let error = client.probe(&member.peer_addr, ATTEMPT_TIMEOUT).await.err()?;
            // A member that doesn't respond at all is reported as silent or cut off.
            let deadline = Instant::now() + ATTEMPT_TIMEOUT;
            self.replica.peers().measure_round_trip(node, member, deadline).await?;

            if attempt == CONNECT_ATTEMPTS {
                let description =
                    format!("it reaches node {node} only on connections that are open: {error}");
                return Some(Alarm::new(AlarmKind::ConnectionsFail, description, ADVICE));
            }
            attempt += 1;
            sleep(ATTEMPT_PAUSE).await;
        }
    }
}
