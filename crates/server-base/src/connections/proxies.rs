//! Determines a caller's address when a load balancer is in front of this node. The address that a
//! load balancer reports is used only if `trusted_proxies` contains the load balancer.
//!
//! A TCP load balancer sends the address at the beginning of the connection (PROXY protocol,
//! versions 1 and 2). An HTTP load balancer sends it with each request, in `Forwarded` (RFC 7239)
//! or `X-Forwarded-For`.
//!
//! Callers can forge these headers, and each load balancer appends its own entry. The caller is
//! therefore the last address in the list that is not a trusted proxy. A load balancer that
//! supports only one of the two headers passes the other one on unchanged, so both are ignored if
//! they disagree.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use jeton_core::ip::IpRange;
use ppp::{HeaderResult, v1, v2};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tonic::codegen::http::HeaderMap;

/// Maximum size of a PROXY protocol header. A version 2 header may include details about TLS.
const HEADER_BYTES_MAX: usize = 4_096;
/// Maximum length of a PROXY protocol version 1 header, which is one line of text.
const LINE_BYTES_MAX: usize = 107;
/// Initial delay before peeking at an incomplete header again. It doubles up to the maximum.
const PEEK_BACKOFF_MIN: Duration = Duration::from_millis(2);
const PEEK_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The address in one entry of a forwarding header, or `None` if the entry is invalid.
type Hop = Option<IpAddr>;

/// The address ranges of the proxies that are trusted to report their callers' addresses.
#[derive(Debug, Clone, Default)]
pub struct TrustedProxies(Vec<IpRange>);

impl TrustedProxies {
    /// Parses the configured address ranges. Skips invalid ranges, which the validation of the
    /// settings has already reported.
    pub fn new(ranges: &[String]) -> Self {
        Self(ranges.iter().filter_map(|range| range.trim().parse().ok()).collect())
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let address = address.to_string();
        self.0.iter().any(|range| range.contains(&address))
    }

    /// Returns the caller's address from a proxy's forwarding headers, if any.
    pub fn caller(&self, headers: &HeaderMap) -> Option<IpAddr> {
        let forwarded = self.last_untrusted_hop(headers, "forwarded", parse_forwarded);
        let x_forwarded_for =
            self.last_untrusted_hop(headers, "x-forwarded-for", parse_x_forwarded_for);

        match (forwarded, x_forwarded_for) {
            // The two headers disagree, so one of them may be forged.
            (Some(first), Some(second)) if first != second => None,
            (Some(hop), _) | (None, Some(hop)) => hop,
            (None, None) => None,
        }
    }

    /// Returns the last entry of the header `name` that is not a trusted proxy, or its first entry
    /// if all are trusted. Returns `None` if the header is missing, and `Some(None)` if that entry
    /// is invalid.
    ///
    /// For example, `forged, client, proxy` yields `client` if only `proxy` is trusted.
    fn last_untrusted_hop(
        &self,
        headers: &HeaderMap,
        name: &str,
        parse: fn(&str) -> Vec<Hop>,
    ) -> Option<Hop> {
        let mut hops: Vec<Hop> = Vec::new();
        for line in headers.get_all(name) {
            match line.to_str() {
                Ok(line) => hops.extend(parse(line)),
                Err(_) => hops.push(None),
            }
        }

        for hop in hops.iter().rev() {
            let is_trusted = hop.is_some_and(|address| self.contains(address));
            if !is_trusted {
                return Some(*hop);
            }
        }
        hops.first().copied()
    }
}

/// Parses the addresses in `X-Forwarded-For`, in order. An invalid entry yields `None`.
fn parse_x_forwarded_for(line: &str) -> Vec<Hop> {
    line.split(',').map(parse_address).collect()
}

/// Parses the `for` addresses in `Forwarded`, in order. An invalid entry yields `None`.
fn parse_forwarded(line: &str) -> Vec<Hop> {
    let elements = line.split(',').map(|element| {
        let mut pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
        let from = pairs.find(|(name, _)| name.eq_ignore_ascii_case("for"));
        from.and_then(|(_, value)| parse_address(value.trim_matches('"')))
    });
    elements.collect()
}

/// Parses an address with or without a port.
fn parse_address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let without_port = text.trim_start_matches('[').trim_end_matches(']').parse();
    let address = without_port.or_else(|_| text.parse().map(|address: SocketAddr| address.ip()));
    address.ok().map(|address| address.to_canonical())
}

/// Consumes a PROXY protocol header, and returns the source address. Returns `None` if there is no
/// header, or the proxy itself is the caller.
pub(crate) async fn take_header(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut buffer = vec![0; HEADER_BYTES_MAX];
    let mut backoff = PEEK_BACKOFF_MIN;
    loop {
        let len = stream.peek(&mut buffer).await?;
        match parse_header(&buffer[..len]) {
            ProxyHeaderParseResult::Absent => return Ok(None),
            ProxyHeaderParseResult::Complete { len, from } => {
                stream.read_exact(&mut buffer[..len]).await?;
                return Ok(from);
            }
            ProxyHeaderParseResult::Malformed => return Err(io::ErrorKind::InvalidData.into()),
            // Sleep, and then peek again. Waiting until the socket is readable would return at
            // once, because the peeked bytes are still unread.
            ProxyHeaderParseResult::Partial if len > 0 && len < HEADER_BYTES_MAX => {
                tokio::time::sleep(backoff).await;
                backoff = (2 * backoff).min(PEEK_BACKOFF_MAX);
            }
            ProxyHeaderParseResult::Partial => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

#[derive(Debug, PartialEq)]
enum ProxyHeaderParseResult {
    Absent,
    Partial,
    Malformed,
    Complete { len: usize, from: Option<SocketAddr> },
}

/// Whether a connection begins with a proxy's header.
pub fn has_header(buffer: &[u8]) -> bool {
    matches!(parse_header(buffer), ProxyHeaderParseResult::Complete { .. })
}

fn parse_header(buffer: &[u8]) -> ProxyHeaderParseResult {
    // `zip` stops at the shorter input, so a buffer with only the start of a prefix matches, too.
    let matches_prefix =
        |prefix: &[u8]| prefix.iter().zip(buffer).all(|(left, right)| left == right);
    if !matches_prefix(b"PROXY ") && !matches_prefix(v2::PROTOCOL_PREFIX) {
        return ProxyHeaderParseResult::Absent;
    }

    // The `ppp` parser reports some incomplete version 1 lines as invalid, so wait for the line's
    // end.
    if matches_prefix(b"PROXY ") && buffer.len() < LINE_BYTES_MAX && !buffer.contains(&b'\n') {
        return ProxyHeaderParseResult::Partial;
    }

    match HeaderResult::parse(buffer) {
        HeaderResult::V1(Ok(header)) => {
            let from = match header.addresses {
                v1::Addresses::Tcp4(addresses) => {
                    Some((addresses.source_address, addresses.source_port).into())
                }
                v1::Addresses::Tcp6(addresses) => {
                    Some((addresses.source_address, addresses.source_port).into())
                }
                v1::Addresses::Unknown => None,
            };
            ProxyHeaderParseResult::Complete { len: header.header.len(), from }
        }
        HeaderResult::V2(Ok(header)) => {
            let from = match header.addresses {
                // `Local` marks a connection that the proxy opened for itself, such as a health
                // check.
                _ if header.command == v2::Command::Local => None,
                v2::Addresses::IPv4(addresses) => {
                    Some((addresses.source_address, addresses.source_port).into())
                }
                v2::Addresses::IPv6(addresses) => {
                    Some((addresses.source_address, addresses.source_port).into())
                }
                _ => None,
            };
            ProxyHeaderParseResult::Complete { len: header.len(), from }
        }
        parsed if ppp::PartialResult::is_incomplete(&parsed) => ProxyHeaderParseResult::Partial,
        _ => ProxyHeaderParseResult::Malformed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(headers: &[(&'static str, &str)]) -> Option<String> {
        let proxies = TrustedProxies::new(&["10.0.0.0/8".to_owned()]);
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.parse().unwrap());
        }
        proxies.caller(&map).map(|address| address.to_string())
    }

    #[test]
    fn caller_address_is_the_last_forwarded_address_that_is_not_a_trusted_proxy() {
        let caller_from = |name, value| caller(&[(name, value)]).unwrap_or_default();
        assert_eq!(caller_from("x-forwarded-for", "203.0.113.9"), "203.0.113.9");
        assert_eq!(caller_from("x-forwarded-for", "1.1.1.1, 203.0.113.9,10.0.0.2"), "203.0.113.9");
        assert_eq!(caller_from("x-forwarded-for", "[2001:db8::1]:4711"), "2001:db8::1");
        assert_eq!(
            caller_from("x-forwarded-for", "10.0.0.9, 10.0.0.2"),
            "10.0.0.9",
            "if all addresses are trusted, the first is the caller"
        );
        assert_eq!(
            caller_from("forwarded", r#"for=1.1.1.1, For="[2001:db8::1]:80";by=x"#),
            "2001:db8::1"
        );

        // If the last entry is obfuscated or invalid, earlier entries are not used: they may be
        // forged.
        assert_eq!(caller_from("forwarded", "for=1.1.1.1, for=_hidden"), "");
        assert_eq!(caller_from("x-forwarded-for", "1.1.1.1, no-address"), "");
    }

    #[test]
    fn conflicting_forwarding_headers_are_ignored() {
        let caller_from_both_headers =
            |left, right| caller(&[("forwarded", left), ("x-forwarded-for", right)]);
        assert_eq!(caller_from_both_headers("for=1.1.1.1", "203.0.113.9"), None);
        assert_eq!(
            caller_from_both_headers("for=203.0.113.9", "203.0.113.9").as_deref(),
            Some("203.0.113.9")
        );
        let lines = [("x-forwarded-for", "1.1.1.1"), ("x-forwarded-for", "203.0.113.9")];
        assert_eq!(caller(&lines).as_deref(), Some("203.0.113.9"));
    }

    #[test]
    fn proxy_protocol_headers_are_parsed_and_other_bytes_left_alone() {
        let v1_header = b"PROXY TCP4 203.0.113.9 10.0.0.1 40000 7401\r\nGET /";
        let caller = SocketAddr::from(([203, 0, 113, 9], 40_000));
        let from = Some(caller);
        assert_eq!(
            parse_header(v1_header),
            ProxyHeaderParseResult::Complete { len: v1_header.len() - 5, from }
        );
        assert_eq!(
            parse_header(b"PROXY UNKNOWN\r\n"),
            ProxyHeaderParseResult::Complete { len: 15, from: None }
        );

        for len in 1..v1_header.len() - 5 {
            assert_eq!(
                parse_header(&v1_header[..len]),
                ProxyHeaderParseResult::Partial,
                "{len} bytes"
            );
        }

        let v2_header = v2::Builder::with_addresses(
            v2::Version::Two | v2::Command::Proxy,
            v2::Protocol::Stream,
            (caller, SocketAddr::from(([10, 0, 0, 1], 7_401))),
        );
        let v2_header = v2_header.build().unwrap();
        assert_eq!(
            parse_header(&v2_header),
            ProxyHeaderParseResult::Complete { len: v2_header.len(), from }
        );
        assert_eq!(parse_header(&v2_header[..9]), ProxyHeaderParseResult::Partial);

        assert_eq!(
            parse_header(b"PROXY TCP4 nobody at all\r\n"),
            ProxyHeaderParseResult::Malformed
        );
        for other in [b"PRI * HTTP/2.0\r\n".as_slice(), b"GET / HTTP/1.1\r\n", b"\x16\x03\x01"] {
            assert_eq!(parse_header(other), ProxyHeaderParseResult::Absent);
        }
    }
}
