//! Tests whether this node can open new connections to the other members.
//!
//! A stateful firewall lets open connections continue after its rules have changed. The cluster
//! then works until a restart or a change of leader needs a new connection.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jeton_core::health::ProblemKind;
use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::peer::{JoinClient, TcpConnector};
use crate::types::alarm::Alarm;
use crate::types::{Member, NodeId};

/// This many attempts in a row must fail, because a busy host or a lost packet can fail one.
const CONNECT_ATTEMPTS: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(2);
const MTU_ADVICE: &str = "stop no node; that link loses large packets, so check its MTU";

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

    /// Returns an alarm for each member that this node can't connect to reliably.
    pub(super) fn connection_alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.failed_connections.lock().clone();
        for node in self.replica.peer_table().lossy_links() {
            // Lost packets also explain why new connections fail.
            alarms.retain(|alarm| alarm.peer != Some(node));
            let description = format!("the responses of node {node} are often late or missing");
            let advice = "stop no node; check that link for lost packets, and both hosts' load";
            let alarm = Alarm::new(ProblemKind::ConnectionsFail, description).with_advice(advice);
            alarms.push(Alarm { peer: Some(node), ..alarm });
        }
        alarms
    }

    /// Returns a member that responds to this node, but not on a connection without TLS.
    pub(crate) async fn find_member_refusing_plaintext(&self) -> Option<NodeId> {
        let plaintext_client = JoinClient::new(Arc::new(TcpConnector));
        let client = self.introductions.new_client();
        for (node, member) in self.replica.leadership().members.iter() {
            if *node != self.replica.id()
                && plaintext_client.probe(&member.peer_addr, ATTEMPT_TIMEOUT).await.is_err()
                && client.probe(&member.peer_addr, ATTEMPT_TIMEOUT).await.is_ok()
            {
                return Some(*node);
            }
        }
        None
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
                let mut alarm = Alarm::new(ProblemKind::ConnectionsFail, description);
                // A TLS handshake needs large packets.
                if self.replica.loses_large_packets_since(node).is_some() {
                    alarm = alarm.with_advice(MTU_ADVICE);
                }
                return Some(Alarm { peer: Some(node), ..alarm });
            }
            attempt += 1;
            sleep(ATTEMPT_PAUSE).await;
        }
    }
}

/// Assigns each failed connection in `alarms` to the likelier cause: the end with more failed
/// connections, or else the caller. Other alarms stay with the member that has raised them.
pub(super) fn assign_causes(alarms: &[(NodeId, Alarm)]) -> Vec<(NodeId, Alarm)> {
    let failure_count = |node: NodeId| {
        let links = alarms.iter().filter_map(|(caller, alarm)| Some([*caller, alarm.peer?]));
        links.filter(|ends| ends.contains(&node)).count()
    };
    let assign = |(caller, alarm): &(NodeId, Alarm)| match alarm.peer {
        Some(peer) if failure_count(peer) > failure_count(*caller) => {
            let description = format!("node {caller} reports that {alarm}");
            (peer, Alarm { description, ..alarm.clone() })
        }
        _ => (*caller, alarm.clone()),
    };
    alarms.iter().map(assign).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes(failed_links: &[(NodeId, NodeId)]) -> Vec<NodeId> {
        let mut alarms = Vec::new();
        for &(caller, peer) in failed_links {
            let alarm = Alarm::new(ProblemKind::ConnectionsFail, String::new());
            alarms.push((caller, Alarm { peer: Some(peer), ..alarm }));
        }
        assign_causes(&alarms).into_iter().map(|(node, _)| node).collect()
    }

    #[test]
    fn failed_connections_count_against_the_member_that_they_have_in_common() {
        assert_eq!(causes(&[(1, 3), (2, 3)]), [3, 3]);
        assert_eq!(causes(&[(3, 1), (3, 2)]), [3, 3]);
        assert_eq!(causes(&[(1, 3), (2, 3), (3, 1), (3, 2)]), [3, 3, 3, 3]);
        assert_eq!(causes(&[(1, 3)]), [1]);
    }
}
