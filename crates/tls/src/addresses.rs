//! Connects to hosts with several addresses. One of them may not respond, because the machine or
//! the network is down.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::waiting::{Wait, aside};

/// Delay before the next address is tried, while earlier attempts continue (Happy Eyeballs).
const NEXT_AFTER: Duration = Duration::from_millis(200);

/// Connects to the address of a host that responds first.
///
/// # Errors
/// The system's error for the last address that failed, or an error that the host has no address.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(by_turns(look_up(host, port).await?)).await
}

/// Resolves a host name with the system's resolver. The caller sets the deadline. A lookup that
/// hangs is logged, and blocks neither other lookups nor process exit.
///
/// # Errors
/// The system's error.
pub async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let what = format!("the addresses of {host}");
    let host = host.to_owned();
    let look_up = aside(&what, {
        let what = what.clone();
        move || {
            let _wait = Wait::begin(what, "check the name servers in /etc/resolv.conf");
            Ok((host, port).to_socket_addrs()?.collect())
        }
    });
    look_up.await?
}

async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    // Dropping the set cancels the unfinished attempts.
    let mut trying = JoinSet::new();
    let mut left = addresses.into_iter();
    loop {
        let next = left.next();
        let is_last = next.is_none();
        if let Some(address) = next {
            trying.spawn(TcpStream::connect(address));
        }
        let tried = if is_last {
            trying.join_next().await
        } else {
            match timeout(NEXT_AFTER, trying.join_next()).await {
                Ok(tried) => tried,
                Err(_) => continue,
            }
        };
        match tried {
            Some(Ok(Ok(stream))) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Some(Ok(Err(error))) => failed = error,
            Some(Err(panicked)) => failed = io::Error::other(panicked),
            None => return Err(failed),
        }
    }
}

/// Alternates between IPv6 and IPv4, keeping the system's order within each, because often only one
/// of the two works.
fn by_turns(found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let first_is_v6 = found.first().is_some_and(SocketAddr::is_ipv6);
    let (mut one, mut other): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|address| address.is_ipv6() == first_is_v6);
    let mut one = one.drain(..);
    let mut other = other.drain(..);
    let mut ordered = Vec::new();
    loop {
        let pair = [one.next(), other.next()];
        if pair == [None, None] {
            return ordered;
        }
        ordered.extend(pair.into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::Instant;

    use super::*;

    fn here() -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 0))
    }

    /// Returns a listener whose backlog is full, so that further connection attempts hang.
    async fn silent() -> (SocketAddr, Vec<TcpStream>, TcpListener) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(here()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let mut taken = Vec::new();
        while let Ok(stream) =
            timeout(Duration::from_millis(100), TcpStream::connect(address)).await
        {
            taken.push(stream.unwrap());
        }
        (address, taken, listener)
    }

    #[tokio::test]
    async fn a_silent_address_costs_a_moment_and_a_closed_one_nothing() {
        let (silent, _taken, _listener) = silent().await;
        let closed = TcpListener::bind(here()).await.unwrap().local_addr().unwrap();
        let good = TcpListener::bind(here()).await.unwrap();
        let address = good.local_addr().unwrap();
        let begun = Instant::now();
        let stream = connect_any(vec![silent, closed, address]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), address);
        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
        let refused = connect_any(vec![closed]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect_any(Vec::new()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn both_families_are_tried_by_turns() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let all = ["[::1]:1", "[::2]:1", "[::3]:1", "1.1.1.1:1"].map(address);
        let turns = ["[::1]:1", "1.1.1.1:1", "[::2]:1", "[::3]:1"].map(address);
        assert_eq!(by_turns(all.to_vec()), turns);
    }
}
