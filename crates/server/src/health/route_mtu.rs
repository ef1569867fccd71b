//! Asks the kernel how large the packets to other hosts can be. Sends nothing to those hosts.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};

/// Only loopback has a larger MTU, and it loses no packets.
const NETWORK_MTU_MAX: u32 = 16_384;

/// Returns the largest MTU of the network routes to `addresses`. Blocks to resolve host names.
pub(super) fn find_largest(addresses: &[String]) -> Option<u32> {
    let targets = addresses.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
    targets.filter_map(|target| route_mtu(target).ok()).filter(|mtu| *mtu <= NETWORK_MTU_MAX).max()
}

#[cfg(target_os = "linux")]
fn route_mtu(target: SocketAddr) -> io::Result<u32> {
    use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

    let socket = std::net::UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(target)?;
    Ok(if target.is_ipv4() { ip_mtu(&socket)? } else { ipv6_mtu(&socket)? })
}

#[cfg(not(target_os = "linux"))]
fn route_mtu(_target: SocketAddr) -> io::Result<u32> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_an_mtu_but_is_no_network_route() {
        let address = "127.0.0.1:7402";
        assert!(route_mtu(address.parse().unwrap()).unwrap() > NETWORK_MTU_MAX);
        assert_eq!(find_largest(&[address.to_owned()]), None);
    }
}
