//! Load balancers in front of this node. They report their callers' addresses, and are trusted if
//! `trusted_proxies` contains them.
//!
//! A balancer that forwards bytes sends the address at the beginning of the connection (PROXY
//! protocol, versions 1 and 2). One that forwards HTTP sends it in each request, in `Forwarded`
//! (RFC 7239) or `X-Forwarded-For`. Callers can write such headers, too, and a balancer appends its
//! own entry. So the last address that is not a proxy's counts. A balancer that supports only one
//! of the two headers forwards the other one unchanged. So if they disagree, neither is used.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use jeton_core::ip::IpRange;
use ppp::{HeaderResult, v1, v2};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tonic::codegen::http::HeaderMap;

/// Longest header at the beginning of a connection. Version 2 may contain more about TLS.
const HEADER_BYTES_MAX: usize = 4_096;
/// Longest line of version 1.
const LINE_BYTES_MAX: usize = 107;
/// Initial delay before peeking at an incomplete header again. It doubles up to the maximum.
const LOOK_AGAIN: Duration = Duration::from_millis(2);
const LOOK_AGAIN_MAX: Duration = Duration::from_secs(1);

/// The trusted proxies.
#[derive(Debug, Clone, Default)]
pub struct Proxies(Vec<IpRange>);

impl Proxies {
    /// Parses the configured ranges. Invalid ones were already reported.
    pub fn new(named: &[String]) -> Self {
        Self(named.iter().filter_map(|range| range.trim().parse().ok()).collect())
    }

    pub(crate) fn are(&self, address: IpAddr) -> bool {
        !self.0.is_empty() && {
            let address = address.to_string();
            self.0.iter().any(|range| range.contains(&address))
        }
    }

    /// Returns the caller's address from a proxy's forwarding headers, if any.
    pub fn caller(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let last = |name, read: fn(&str) -> Vec<Option<IpAddr>>| {
            let lines = headers.get_all(name).iter();
            let named =
                lines.flat_map(|line| line.to_str().map(read).unwrap_or_else(|_| vec![None]));
            let mut named: Vec<Option<IpAddr>> = named.collect();
            while named.len() > 1
                && named.last().is_some_and(|it| it.is_some_and(|it| self.are(it)))
            {
                named.pop();
            }
            named.pop()
        };
        match (last("forwarded", forwarded), last("x-forwarded-for", forwarded_for)) {
            (Some(one), Some(other)) if one != other => None,
            (one, other) => one.or(other).flatten(),
        }
    }
}

/// Parses the addresses in `X-Forwarded-For`, in order. An invalid entry yields `None`.
fn forwarded_for(line: &str) -> Vec<Option<IpAddr>> {
    line.split(',').map(address).collect()
}

/// Parses the `for` addresses in `Forwarded`, in order. An invalid entry yields `None`.
fn forwarded(line: &str) -> Vec<Option<IpAddr>> {
    let elements = line.split(',').map(|element| {
        let mut pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
        let from = pairs.find(|(name, _)| name.eq_ignore_ascii_case("for"));
        from.and_then(|(_, value)| address(value.trim_matches('"')))
    });
    elements.collect()
}

/// Parses an address with or without a port.
fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let alone = text.trim_start_matches('[').trim_end_matches(']').parse();
    let address = alone.or_else(|_| text.parse().map(|address: SocketAddr| address.ip()));
    address.ok().map(|address| address.to_canonical())
}

/// Consumes a PROXY protocol header, and returns the source address. Returns `None` if there is no
/// header, or the proxy itself is the caller.
pub(crate) async fn take_header(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut seen = vec![0; HEADER_BYTES_MAX];
    let mut pause = LOOK_AGAIN;
    loop {
        let len = stream.peek(&mut seen).await?;
        match read_header(&seen[..len]) {
            Header::None => return Ok(None),
            Header::Some { len, from } => {
                stream.read_exact(&mut seen[..len]).await?;
                return Ok(from);
            }
            Header::Broken => return Err(io::ErrorKind::InvalidData.into()),
            // Poll, because a socket with unread bytes doesn't signal the arrival of more.
            Header::Partial if len > 0 && len < HEADER_BYTES_MAX => {
                tokio::time::sleep(pause).await;
                pause = (2 * pause).min(LOOK_AGAIN_MAX);
            }
            Header::Partial => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

#[derive(Debug, PartialEq)]
enum Header {
    None,
    Partial,
    Broken,
    Some { len: usize, from: Option<SocketAddr> },
}

/// Whether a connection begins with a proxy's header.
pub fn has_header(seen: &[u8]) -> bool {
    matches!(read_header(seen), Header::Some { .. })
}

fn read_header(seen: &[u8]) -> Header {
    let begins = |prefix: &[u8]| prefix.iter().zip(seen).all(|(one, other)| one == other);
    if !begins(b"PROXY ") && !begins(v2::PROTOCOL_PREFIX) {
        return Header::None;
    }
    // The parser rejects some lines that are only incomplete.
    if begins(b"PROXY ") && seen.len() < LINE_BYTES_MAX && !seen.contains(&b'\n') {
        return Header::Partial;
    }
    match HeaderResult::parse(seen) {
        HeaderResult::V1(Ok(header)) => {
            let from = match header.addresses {
                v1::Addresses::Tcp4(it) => Some((it.source_address, it.source_port).into()),
                v1::Addresses::Tcp6(it) => Some((it.source_address, it.source_port).into()),
                v1::Addresses::Unknown => None,
            };
            Header::Some { len: header.header.len(), from }
        }
        HeaderResult::V2(Ok(header)) => {
            let from = match header.addresses {
                _ if header.command == v2::Command::Local => None,
                v2::Addresses::IPv4(it) => Some((it.source_address, it.source_port).into()),
                v2::Addresses::IPv6(it) => Some((it.source_address, it.source_port).into()),
                _ => None,
            };
            Header::Some { len: header.len(), from }
        }
        parsed if ppp::PartialResult::is_incomplete(&parsed) => Header::Partial,
        _ => Header::Broken,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(headers: &[(&'static str, &str)]) -> Option<String> {
        let proxies = Proxies::new(&["10.0.0.0/8".to_owned()]);
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.parse().unwrap());
        }
        proxies.caller(&map).map(|it| it.to_string())
    }

    #[test]
    fn the_last_address_counts_that_is_no_proxys() {
        let says = |name, value| caller(&[(name, value)]).unwrap_or_default();
        assert_eq!(says("x-forwarded-for", "203.0.113.9"), "203.0.113.9");
        assert_eq!(says("x-forwarded-for", "1.1.1.1, 203.0.113.9,10.0.0.2"), "203.0.113.9");
        assert_eq!(says("x-forwarded-for", "[2001:db8::1]:4711"), "2001:db8::1");
        assert_eq!(says("x-forwarded-for", "10.0.0.9, 10.0.0.2"), "10.0.0.9", "one of ours calls");
        assert_eq!(says("forwarded", r#"for=1.1.1.1, For="[2001:db8::1]:80";by=x"#), "2001:db8::1");
        // A hidden caller is not replaced by an earlier address.
        assert_eq!(says("forwarded", "for=1.1.1.1, for=_hidden"), "");
        assert_eq!(says("x-forwarded-for", "1.1.1.1, no-address"), "");
    }

    #[test]
    fn a_header_that_the_proxy_only_passed_on_is_not_believed() {
        let both = |one, other| caller(&[("forwarded", one), ("x-forwarded-for", other)]);
        assert_eq!(both("for=1.1.1.1", "203.0.113.9"), None);
        assert_eq!(both("for=203.0.113.9", "203.0.113.9").as_deref(), Some("203.0.113.9"));
        let lines = [("x-forwarded-for", "1.1.1.1"), ("x-forwarded-for", "203.0.113.9")];
        assert_eq!(caller(&lines).as_deref(), Some("203.0.113.9"));
    }

    #[test]
    fn what_stands_in_front_of_a_connection_is_read_and_nothing_else() {
        let remote = b"PROXY TCP4 203.0.113.9 10.0.0.1 40000 7401\r\nGET /";
        let caller = SocketAddr::from(([203, 0, 113, 9], 40_000));
        let from = Some(caller);
        assert_eq!(read_header(remote), Header::Some { len: remote.len() - 5, from });
        assert_eq!(read_header(b"PROXY UNKNOWN\r\n"), Header::Some { len: 15, from: None });
        for len in 1..remote.len() - 5 {
            assert_eq!(read_header(&remote[..len]), Header::Partial, "{len} bytes");
        }
        let second = v2::Builder::with_addresses(
            v2::Version::Two | v2::Command::Proxy,
            v2::Protocol::Stream,
            (caller, SocketAddr::from(([10, 0, 0, 1], 7_401))),
        );
        let second = second.build().unwrap();
        assert_eq!(read_header(&second), Header::Some { len: second.len(), from });
        assert_eq!(read_header(&second[..9]), Header::Partial);
        assert_eq!(read_header(b"PROXY TCP4 nobody at all\r\n"), Header::Broken);
        for other in [b"PRI * HTTP/2.0\r\n".as_slice(), b"GET / HTTP/1.1\r\n", b"\x16\x03\x01"] {
            assert_eq!(read_header(other), Header::None);
        }
    }
}
