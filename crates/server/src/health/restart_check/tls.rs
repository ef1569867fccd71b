//! Checks that members and clients could connect to this node with its next TLS settings.

use std::time::Duration;

use futures::future::join_all;
use jeton_raft::{Alarm, Node};
use jeton_tls::{HandshakeRefusal, TlsMode, TlsPort};

use super::{other_member_addresses, restart_fails};
use crate::certificates::{Certificates, checks};
use crate::config::{Config, advertised_address};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1500);
const CERTIFICATE_ADVICE: &str = "correct the peer_tls settings; to replace the CA, first add the \
                                  new one to peer_tls_authorities on every node";
const MODE_ADVICE: &str = "first restart all nodes with peer_tls = \"prefer\"";

/// A configuration, and the certificates that it names.
pub(super) struct TlsSetup<'a> {
    pub(super) config: &'a Config,
    pub(super) certificates: &'a Certificates,
}

/// Returns what would fail after a start with `next`. If the settings are unchanged, it connects to
/// the other members only if `is_requested`.
pub(super) async fn find_problems(
    node: &Node,
    running: &TlsSetup<'_>,
    next: &TlsSetup<'_>,
    is_requested: bool,
) -> Vec<Alarm> {
    let mut alarms = Vec::from_iter(check_client_address(running, next));
    let running_mode = running.config.peer_tls;
    let Some(port) = next.certificates.peer_port() else {
        // `start_check` refuses a change from "require" to "off".
        if running_mode == TlsMode::Prefer {
            alarms.extend(check_plaintext(node).await);
        }
        return alarms;
    };

    let begins_to_require = port.mode() == TlsMode::Require && running_mode != TlsMode::Require;
    if begins_to_require {
        alarms.extend(check_registered_names(node, &port));
    }

    // The files may have changed since the node last read them.
    let tests_same_files = is_requested && !running.certificates.is_stale("peer_tls");
    if tests_same_files || !has_same_peer_tls(running.config, next.config) {
        let addresses = other_member_addresses(node).into_iter();
        let handshakes =
            addresses.map(|address| check_handshake(&port, address, begins_to_require));
        alarms.extend(join_all(handshakes).await.into_iter().flatten().next());
    }
    alarms
}

/// Checks that the next certificate covers the client address, if the current one does.
fn check_client_address(running: &TlsSetup<'_>, next: &TlsSetup<'_>) -> Option<Alarm> {
    let find_mismatch = |port: &TlsPort, config: &Config| {
        let address = advertised_address(&config.client_advertise, config.client_listen);
        checks::check_host_name(&port.certificate(), &address)
    };
    if find_mismatch(&*running.certificates.client()?, running.config).is_some() {
        return None;
    }
    let mismatch = find_mismatch(&*next.certificates.client()?, next.config)?;
    Some(restart_fails(&mismatch.description).with_advice(&mismatch.advice))
}

async fn check_plaintext(node: &Node) -> Option<Alarm> {
    let member = node.find_member_refusing_plaintext().await?;
    let reason = format!("peer_tls is now \"off\", but node {member} requires TLS");
    Some(restart_fails(&reason).with_advice(MODE_ADVICE))
}

/// Checks the members' certificate names, as the first start with `peer_tls = "require"` does.
fn check_registered_names(node: &Node, port: &TlsPort) -> Option<Alarm> {
    for member in node.status().members {
        if member.id == node.id() {
            port.set_required_name(member.name.as_deref());
        } else if member.name.is_none() {
            let reason = format!("peer_tls = \"require\" would cut off node {}", member.id);
            return Some(restart_fails(&reason).with_advice(MODE_ADVICE));
        }
    }
    let error = port.check_name().err()?;
    Some(restart_fails(&error.to_string()).with_advice("correct that before you restart the node"))
}

fn has_same_peer_tls(running: &Config, next: &Config) -> bool {
    running.peer_tls == next.peer_tls
        && running.peer_tls_certificate == next.peer_tls_certificate
        && running.peer_tls_key == next.peer_tls_key
        && running.peer_tls_authorities == next.peer_tls_authorities
}

/// Connects to a member with the certificate of `port`.
async fn check_handshake(port: &TlsPort, address: String, needs_tls: bool) -> Option<Alarm> {
    let probe = HandshakeRefusal::probe(port, &address);
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, probe).await.ok()?? {
        HandshakeRefusal::ByMember(cause) | HandshakeRefusal::ByThisNode(cause) => {
            let reason =
                format!("with its new peer_tls settings, connections to {address} fail: {cause}");
            Some(restart_fails(&reason).with_advice(CERTIFICATE_ADVICE))
        }
        HandshakeRefusal::NoTls if needs_tls => {
            let reason = format!("peer_tls is now \"require\", but {address} doesn't use TLS");
            Some(restart_fails(&reason).with_advice(MODE_ADVICE))
        }
        HandshakeRefusal::NoTls => None,
    }
}
