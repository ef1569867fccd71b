//! Tests new TLS connections to the other members. Open connections survive a change of
//! certificates, so a refused certificate would otherwise be noticed only at the next restart.

use std::time::Duration;

use futures::future::join_all;
use jeton_core::health::ProblemKind;
use jeton_tls::{HandshakeRefusal, TlsPort};
use tokio::time::{sleep, timeout};

use super::HealthMonitor;
use crate::types::NodeId;
use crate::types::alarm::Alarm;

const HANDSHAKE_INTERVAL: Duration = Duration::from_secs(5);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

impl HealthMonitor {
    /// Repeats the handshakes as long as the node runs. Returns at once if peers don't use TLS.
    pub(crate) async fn run_handshakes(&self) {
        let Some(port) = self.member_names.port() else { return };
        loop {
            sleep(HANDSHAKE_INTERVAL).await;
            let mut handshakes = Vec::new();
            for (node, member) in self.replica.leadership().members.iter() {
                if *node != self.replica.id() {
                    handshakes.push(try_handshake(port, *node, member.peer_addr.clone()));
                }
            }
            let alarms = join_all(handshakes).await.into_iter().flatten().collect();
            *self.refused_handshakes.lock() = alarms;
        }
    }
}

/// Returns a problem if either side refuses the TLS handshake. A timeout is not reported.
async fn try_handshake(port: &TlsPort, node: NodeId, address: String) -> Option<Alarm> {
    let refusal = timeout(HANDSHAKE_TIMEOUT, HandshakeRefusal::probe(port, &address)).await.ok()?;
    let (kind, reason) = match refusal? {
        HandshakeRefusal::ByMember(reason) => (ProblemKind::CertificateRefused, reason),
        HandshakeRefusal::ByThisNode(reason) => (ProblemKind::RestartFails, reason),
        // That is normal while TLS is being turned on, or while the member stops.
        HandshakeRefusal::NoTls => return None,
    };
    let advice = match kind {
        // With a CA, the remedy is the same, whichever of the two nodes refuses the certificate.
        _ if !port.is_self_issued() => ProblemKind::CertificateRefused.row().advice.to_owned(),
        ProblemKind::CertificateRefused => format!(
            "if jeton status at node {node} no longer lists this node, it was removed: stop it; \
             to have it back, move its data and keys aside, and run jeton join"
        ),
        _ => format!(
            "a node of another cluster has that address: stop it; if node {node} is lost, replace \
             it (jeton invite --replace {node})"
        ),
    };
    let alarm = Alarm::new(kind, format!("new connections to node {node} fail: {reason}"));
    Some(alarm.with_advice(&advice))
}
