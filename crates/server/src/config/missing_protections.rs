//! Detects ports that are reachable from the network without TLS or access control. The node
//! reports them at startup, in its status and as a metric, but runs anyway.

use std::net::SocketAddr;

use jeton_tls::TlsMode;

use super::Config;

/// Returns the missing protections, each with a machine-readable name and a description.
pub(crate) fn find_missing_protections(config: &Config) -> Vec<(&'static str, &'static str)> {
    let is_exposed = |address: SocketAddr| !address.ip().is_loopback();
    let mut missing_protections = Vec::new();

    if is_exposed(config.client_listen) && config.client_tls != TlsMode::Require {
        let message = "clients may connect without TLS: anyone on the network path can read and \
                     change their traffic (set client_tls)";
        missing_protections.push(("client_tls", message));
    }

    if is_exposed(config.peer_listen) && config.peer_tls != TlsMode::Require {
        let message = "peers may connect without TLS: anyone who reaches this port can take part \
                     in the cluster (set peer_tls)";
        missing_protections.push(("peer_tls", message));
    }

    if is_exposed(config.client_listen) && !config.access_control {
        let message = "anyone who reaches the client port may do everything: rotate, revoke, read, \
                     and remove members (set access_control)";
        missing_protections.push(("access_control", message));
    }

    missing_protections
}
