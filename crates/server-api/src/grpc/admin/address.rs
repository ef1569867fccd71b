//! Validates node addresses that operators enter.

use jeton_core::ip::with_brackets;

/// Returns an error message with a hint if `address` is not a valid `host:port`. The message is
/// meant to follow the name of the field, as in "peer_address is not host:port".
#[must_use]
pub fn address_problem(address: &str) -> Option<String> {
    if let Some(suggestion) = with_brackets(address) {
        return Some(format!("is an IPv6 address without brackets: write \"{suggestion}\""));
    }

    let format_error = || {
        "is not host:port: write it as in \"node1.example.com:7402\" or \"[2001:db8::1]:7402\""
            .to_owned()
    };
    let Some((host, port)) = address.rsplit_once(':') else { return Some(format_error()) };
    let ipv6_host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || c == '/';
    let has_stray_colon = ipv6_host.is_none() && host.contains(':');
    if host.is_empty() || address.contains(is_forbidden) || has_stray_colon {
        return Some(format_error());
    }

    match port.parse::<u16>() {
        Ok(0) => Some("has port 0, which others can't reach: name the real port".to_owned()),
        Ok(_) => None,
        Err(_) => Some(format_error()),
    }
}
