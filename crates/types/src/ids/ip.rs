//! Address ranges (CIDR, RFC 4632 §3.1), as criteria of revocations.
//!
//! Addresses arrive as unvalidated strings from an authorization server. A string that is not an IP
//! address matches no range. An IPv4-mapped IPv6 address (`::ffff:10.0.0.1`, RFC 4291 §2.5.5.2)
//! matches only IPv4 ranges. A zone (`fe80::1%eth0`, RFC 4007 §11) is ignored.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// How many more bits an IPv6 address has than an IPv4 address.
const IPV6_EXTRA_BITS: u8 = 128 - 32;

/// An IP address range in CIDR notation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IpRange {
    /// The first address of the range. Bits after the prefix are 0.
    network: IpAddr,
    /// The prefix length in bits: up to 32, or 128 for IPv6.
    prefix: u8,
}

/// An error from parsing an [`IpRange`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IpRangeError {
    /// The part before the slash is not an address.
    #[error("not an address: write 10.0.0.0/8, 2001:db8::/32, or a single address")]
    Address,
    /// The part after the slash is not a number of bits.
    #[error("the prefix length is not valid: write 0 to {max} after the slash")]
    Prefix {
        /// The maximum prefix length: 32 for IPv4, 128 for IPv6.
        max: u8,
    },
    /// The address has host bits set, as in `10.1.0.0/8`, so the intended range is unclear.
    #[error("the address has bits after its prefix: write {meant} if you mean the whole range")]
    Ambiguous {
        /// The range that the input probably meant: the given address with its host bits cleared.
        meant: IpRange,
    },
}

impl IpRange {
    /// Returns whether the range contains `address`; `false` if it is not a valid IP address.
    #[must_use]
    pub fn contains(&self, address: &str) -> bool {
        let address = address.split_once('%').map_or(address, |(address, _zone)| address);
        let Ok(address) = address.parse::<IpAddr>() else { return false };
        network_address(address.to_canonical(), self.prefix) == self.network
    }
}

/// Returns the address's width (32 or 128), and its bits shifted to the top of a `u128`.
fn left_aligned_bits(address: IpAddr) -> (u8, u128) {
    match address {
        IpAddr::V4(address) => (32, u128::from(address.to_bits()) << IPV6_EXTRA_BITS),
        IpAddr::V6(address) => (128, address.to_bits()),
    }
}

/// Returns the network address of `address` for this prefix length.
fn network_address(address: IpAddr, prefix: u8) -> IpAddr {
    // Keep the top `prefix` bits. For a prefix of 0, the shift overflows, and the mask is 0.
    let mask = u128::MAX.checked_shl(128 - u32::from(prefix)).unwrap_or(0);
    let (_, address_bits) = left_aligned_bits(address);
    let bits = address_bits & mask;
    match address {
        IpAddr::V4(_) => std::net::Ipv4Addr::from_bits((bits >> IPV6_EXTRA_BITS) as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
    }
}

impl FromStr for IpRange {
    type Err = IpRangeError;

    fn from_str(text: &str) -> Result<Self, IpRangeError> {
        let (network, prefix) = match text.split_once('/') {
            Some((network, prefix)) => (network, Some(prefix)),
            None => (text, None),
        };
        let parsed_address: IpAddr = network.parse().map_err(|_| IpRangeError::Address)?;

        let (max_prefix_len, _) = left_aligned_bits(parsed_address);
        let prefix = match prefix {
            Some(digits) => parse_prefix_len(digits, max_prefix_len)?,
            None => max_prefix_len,
        };

        let network = network_address(parsed_address, prefix);
        let range = Self { network, prefix };
        if network != parsed_address {
            return Err(IpRangeError::Ambiguous { meant: range });
        }

        // Convert an IPv4-mapped range such as `::ffff:10.0.0.0/104` to `10.0.0.0/8`. `contains`
        // treats mapped addresses as IPv4, so the IPv6 form would never match.
        if network.is_ipv6()
            && prefix >= IPV6_EXTRA_BITS
            && let v4 @ IpAddr::V4(_) = network.to_canonical()
        {
            return Ok(Self { network: v4, prefix: prefix - IPV6_EXTRA_BITS });
        }
        Ok(range)
    }
}

/// Parses the number after the slash of a range.
fn parse_prefix_len(digits: &str, max: u8) -> Result<u8, IpRangeError> {
    // `str::parse` alone would also accept a leading `+`.
    let has_only_digits = digits.bytes().all(|digit| digit.is_ascii_digit());
    match digits.parse::<u8>() {
        Ok(len) if has_only_digits && len <= max => Ok(len),
        _ => Err(IpRangeError::Prefix { max }),
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.network, self.prefix)
    }
}

/// Removes the port from `10.0.0.1:443` or `[::1]:443`. Other texts stay as they are.
pub fn without_port(address: &str) -> &str {
    if let Some((host, _)) = address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return host;
    }
    // Without brackets, strip a port only after a dotted IPv4 address. In an IPv6 address, the
    // digits after the last colon may be part of the address.
    match address.rsplit_once(':') {
        Some((host, port)) if host.contains('.') && port.parse::<u16>().is_ok() => host,
        _ => address,
    }
}

/// Adds missing brackets to an IPv6 address with a port: `::1:7402` becomes `[::1]:7402`. `None` if
/// no brackets are missing.
#[must_use]
pub fn with_brackets(address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let lacks_brackets = host.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok();
    lacks_brackets.then(|| format!("[{host}]:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> IpRange {
        text.parse().unwrap()
    }

    #[test]
    fn ip_range_matches_addresses_inside_it_but_no_other_or_malformed_addresses() {
        let office = range("10.0.0.0/8");
        for inside in ["10.0.0.0", "10.255.255.255", "::ffff:10.1.2.3", "10.1.2.3%eth0"] {
            assert!(office.contains(inside), "{inside}");
        }
        for outside in
            ["11.0.0.0", "9.255.255.255", "", "office", "::", "a00::", "10.1", "010.0.0.1"]
        {
            assert!(!office.contains(outside), "{outside}");
        }

        let v6 = range("2001:db8::/32");
        assert!(v6.contains("2001:db8:ffff::1") && v6.contains("2001:db8::1%eth0"));
        assert!(!v6.contains("2001:db9::1") && !v6.contains("32.1.13.184"));

        assert!(range("0.0.0.0/0").contains("255.1.2.3") && !range("0.0.0.0/0").contains("::1"));
        assert!(range("::/0").contains("ff::1") && !range("::/0").contains("::ffff:1.2.3.4"));
        assert!(range("10.1.2.3").contains("10.1.2.3") && !range("10.1.2.3").contains("10.1.2.2"));
        assert_eq!(range("::ffff:10.0.0.0/104"), office);
    }

    #[test]
    fn parsing_an_invalid_ip_range_returns_a_specific_error() {
        let parse_error = |text: &str| text.parse::<IpRange>().unwrap_err();
        for text in ["", "office", "10.0.0/8", "/8", "10.0.0.0/8/8", "fe80::1%eth0/64"] {
            assert!(
                matches!(parse_error(text), IpRangeError::Address | IpRangeError::Prefix { .. }),
                "{text}"
            );
        }

        for text in ["10.0.0.0/33", "10.0.0.0/", "10.0.0.0/+8", "10.0.0.0/-1", "10.0.0.0/256"] {
            assert_eq!(parse_error(text), IpRangeError::Prefix { max: 32 }, "{text}");
        }
        assert_eq!(parse_error("::/129"), IpRangeError::Prefix { max: 128 });

        assert_eq!(
            parse_error("10.1.0.0/8"),
            IpRangeError::Ambiguous { meant: range("10.0.0.0/8") }
        );
    }

    #[test]
    fn without_port_strips_only_the_port() {
        assert_eq!(without_port("10.0.0.1:443"), "10.0.0.1");
        assert_eq!(without_port("[fe80::1%eth0]:443"), "fe80::1%eth0");
        assert_eq!(without_port("::ffff:10.0.0.1:443"), "::ffff:10.0.0.1");
        for address in ["10.0.0.1", "::ffff:10.0.0.1", "::1", "2001:db8::1:443", ""] {
            assert_eq!(without_port(address), address);
        }
    }

    #[test]
    fn ip_range_text_is_unchanged_by_parsing_and_formatting() {
        for text in ["10.0.0.0/8", "10.1.2.3/32", "2001:db8::/32", "::/0"] {
            assert_eq!(range(text).to_string(), text);
        }
    }
}
