//! Resolves host names, and connects to hosts that have several addresses. Connection attempts
//! overlap, so that one unresponsive address doesn't block the others.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::waiting::{SlowCallGuard, run_detached};

/// Delay before the next address is tried, while earlier attempts continue (Happy Eyeballs).
const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// Resolves `host`, and returns a TCP connection to the first of its addresses that accepts one.
///
/// # Errors
/// Fails if the name can't be resolved or has no address. If all addresses fail, returns the last
/// connection error.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(interleave_families(resolve(host, port).await?)).await
}

/// Resolves a host name with the system's resolver. This function has no timeout, so the caller
/// must apply one. A lookup that hangs is logged, and blocks neither lookups of other names nor
/// process exit.
///
/// # Errors
/// Fails with the resolver's error, or if no thread can be started for the lookup.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }

    let description = format!("the addresses of {host}");
    let host = host.to_owned();
    let lookup = run_detached(&description, {
        let description = description.clone();
        move || {
            let _wait =
                SlowCallGuard::begin(description, "check the name servers in /etc/resolv.conf");
            Ok((host, port).to_socket_addrs()?.collect())
        }
    });
    lookup.await?
}

async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    // Dropping the set cancels the unfinished attempts.
    let mut attempts = JoinSet::new();
    let mut remaining_addresses = addresses.into_iter();

    loop {
        let next = remaining_addresses.next();
        let all_started = next.is_none();
        if let Some(address) = next {
            attempts.spawn(TcpStream::connect(address));
        }

        // Wait for an attempt to finish. While addresses remain, wait only briefly before starting
        // the next attempt.
        let result = if all_started {
            attempts.join_next().await
        } else {
            match timeout(CONNECT_ATTEMPT_DELAY, attempts.join_next()).await {
                Ok(result) => result,
                Err(_) => continue,
            }
        };

        match result {
            Some(Ok(Ok(stream))) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Some(Ok(Err(error))) => last_error = error,
            Some(Err(join_error)) => last_error = io::Error::other(join_error),
            None => return Err(last_error),
        }
    }
}

/// Reorders addresses so that IPv6 and IPv4 alternate, because often only one of the two families
/// works. Keeps the resolver's order within each family.
fn interleave_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, fallback): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == first_is_v6);

    let mut ordered_addresses: Vec<SocketAddr> = Vec::new();
    let mut fallback = fallback.into_iter();
    for address in preferred {
        ordered_addresses.push(address);
        if let Some(other_address) = fallback.next() {
            ordered_addresses.push(other_address);
        }
    }
    ordered_addresses.extend(fallback);
    ordered_addresses
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::Instant;

    use super::*;

    fn loopback() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 0))
    }

    /// Returns a listener whose backlog is full, so that further connection attempts hang.
    async fn unresponsive_listener() -> (SocketAddr, Vec<TcpStream>, TcpListener) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(loopback()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();

        let mut backlog = Vec::new();
        while let Ok(stream) =
            timeout(Duration::from_millis(100), TcpStream::connect(address)).await
        {
            backlog.push(stream.unwrap());
        }
        (address, backlog, listener)
    }

    #[tokio::test]
    async fn unresponsive_and_closed_addresses_are_skipped_quickly() {
        let (silent, _backlog, _listener) = unresponsive_listener().await;
        let closed_address = TcpListener::bind(loopback()).await.unwrap().local_addr().unwrap();
        let working_listener = TcpListener::bind(loopback()).await.unwrap();
        let address = working_listener.local_addr().unwrap();

        let start = Instant::now();
        let stream = connect_any(vec![silent, closed_address, address]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), address);
        assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());

        let connect_error = connect_any(vec![closed_address]).await.unwrap_err();
        assert_eq!(connect_error.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect_any(Vec::new()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn ipv6_and_ipv4_addresses_are_interleaved() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let addresses = ["[::1]:1", "[::2]:1", "[::3]:1", "1.1.1.1:1"].map(address);
        let expected = ["[::1]:1", "1.1.1.1:1", "[::2]:1", "[::3]:1"].map(address);
        assert_eq!(interleave_families(addresses.to_vec()), expected);
    }
}
