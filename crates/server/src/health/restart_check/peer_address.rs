//! Checks whether the other members would reach this node with its changed peer addresses.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use crate::config::{Config, advertised_address};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Returns whether a start with `next` would listen on or advertise another peer address.
pub(super) fn has_changed(running: &Config, next: &Config) -> bool {
    next.peer_listen != running.peer_listen || advertised(next) != advertised(running)
}

/// Returns why the members at `other_members` would not reach this node after a start with `next`.
/// Returns `None` if this host can find no mistake in the changed addresses. Blocks.
pub(super) fn find_mistake(
    running: &Config,
    next: &Config,
    other_members: &[String],
) -> Option<String> {
    let listen = next.peer_listen;
    let address = advertised(next);
    let targets: Vec<SocketAddr> = match address.to_socket_addrs() {
        Ok(targets) => targets.collect(),
        Err(error) => return Some(format!("its peer address {address} doesn't resolve: {error}")),
    };
    let members: Vec<SocketAddr> =
        other_members.iter().flat_map(|member| member.to_socket_addrs()).flatten().collect();
    if targets.iter().any(|target| members.contains(target)) {
        return Some(format!("its new peer address {address} belongs to another member"));
    }

    if !members.iter().all(is_loopback) {
        if is_loopback(&listen) && !is_loopback(&running.peer_listen) {
            return Some(format!("peer_listen is now {listen}, which other hosts can't reach"));
        }
        // A host's own name may resolve to a loopback address on that host alone.
        if address.starts_with("localhost:") || address.parse().as_ref().is_ok_and(is_loopback) {
            return Some(format!("its peer address is now {address}, which other hosts can't use"));
        }
    }

    let old_port = running.peer_listen.port();
    let names_old_port = targets.iter().all(|target| target.port() == old_port);
    if address == advertised(running) && listen.port() != old_port && names_old_port {
        return Some(format!("peer_listen is now {listen}, but peer_advertise is still {address}"));
    }

    // With an unchanged listen address, the advertised address must already lead to this node.
    if listen == running.peer_listen && targets.iter().all(refuses_connections) {
        return Some(format!("its peer address is now {address}, but nothing listens there"));
    }
    None
}

fn advertised(config: &Config) -> String {
    advertised_address(&config.peer_advertise, config.peer_listen)
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().is_loopback()
}

/// A timeout doesn't count, because a host may not reach itself at its public address.
fn refuses_connections(target: &SocketAddr) -> bool {
    let result = TcpStream::connect_timeout(target, CONNECT_TIMEOUT);
    result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a change of node 192.0.2.1. None of the changes below opens a connection.
    fn check_change(listen: &str, advertise: &str) -> Option<String> {
        let config = |listen: &str, advertise: &str| Config {
            peer_listen: listen.parse().unwrap(),
            peer_advertise: advertise.to_owned(),
            ..Config::default()
        };
        let running = config("0.0.0.0:7402", "192.0.2.1:7402");
        find_mistake(&running, &config(listen, advertise), &["192.0.2.2:7402".to_owned()])
    }

    #[test]
    fn addresses_at_which_no_member_would_reach_the_node_are_reported() {
        for (listen, advertise, expected) in [
            ("192.0.2.1:7402", "192.0.2.2:7402", "belongs to another member"),
            ("127.0.0.1:7402", "", "can't reach"),
            ("[::1]:7402", "192.0.2.1:7402", "can't reach"),
            ("0.0.0.0:7402", "127.0.0.1:7402", "can't use"),
            ("0.0.0.0:8402", "192.0.2.1:7402", "peer_advertise is still"),
        ] {
            let mistake = check_change(listen, advertise).unwrap_or_default();
            assert!(mistake.contains(expected), "{listen}, {advertise}: {mistake}");
        }
    }

    #[test]
    fn consistently_changed_addresses_are_no_mistake() {
        assert_eq!(check_change("0.0.0.0:8402", "192.0.2.1:8402"), None);
        assert_eq!(check_change("192.0.2.1:8402", ""), None);
    }
}
