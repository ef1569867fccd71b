//! Chooses the proxy for an outgoing request from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and
//! `NO_PROXY`. If the applicable variable is malformed, the request fails instead of bypassing the
//! proxy.

use std::io;
use std::net::IpAddr;

use axum::http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use super::secrets::has_unescaped_password;

/// Returns the proxy for a URI, if any. `env_var` looks up an environment variable.
pub(super) fn proxy_for(
    uri: &Uri,
    env_var: impl Fn(&str) -> Option<String>,
) -> io::Result<Option<Intercept>> {
    // Returns the variable's name and its non-empty value. The upper-case spelling takes
    // precedence.
    let read_variable = |name: &'static str| {
        let values = [name, &name.to_ascii_lowercase()].map(&env_var).into_iter().flatten();
        values.map(|value| (name, value.trim().to_owned())).find(|(_, value)| !value.is_empty())
    };

    let scheme_variable =
        if uri.scheme_str() == Some("https") { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let Some((name, proxy_url)) =
        read_variable(scheme_variable).or_else(|| read_variable("ALL_PROXY"))
    else {
        return Ok(None);
    };

    let (_, no_proxy) = read_variable("NO_PROXY").unwrap_or_default();
    // Returns the parsed proxy, or `None` if its URL is malformed or `NO_PROXY` exempts `uri`.
    let intercept_with =
        |proxy: &str| Matcher::builder().all(proxy).no(&no_proxy).build().intercept(uri);
    // The configured proxy URL may be malformed, so use a valid dummy proxy to find out whether
    // `NO_PROXY` exempts the host.
    if no_proxy == "*" || intercept_with("any.invalid").is_none() || is_link_local(uri) {
        return Ok(None);
    }

    let proxy = intercept_with(&proxy_url).filter(|parsed| {
        let is_http = matches!(parsed.uri().scheme_str(), Some("http" | "https"));
        is_http && !has_unescaped_password(&proxy_url)
    });

    // Use the proxy for a loopback URI only if the proxy runs on this machine. A remote proxy would
    // connect to its own loopback address instead of this machine's.
    if is_loopback(uri) {
        return Ok(proxy.filter(|proxy| is_loopback(proxy.uri())));
    }
    if proxy.is_none() {
        return Err(io::Error::other(format!(
            "{name} names no HTTP proxy: write http://HOST:PORT, and percent-encode a password"
        )));
    }
    Ok(proxy)
}

fn host_ip(uri: &Uri) -> Option<IpAddr> {
    uri.host()?.trim_matches(['[', ']']).parse().ok()
}

pub(super) fn is_loopback(uri: &Uri) -> bool {
    uri.host() == Some("localhost") || host_ip(uri).is_some_and(|ip| ip.is_loopback())
}

/// Returns whether the host is link-local. Cloud metadata services serve a machine's credentials at
/// such addresses, so a request through a proxy would return the credentials of the proxy's
/// machine.
fn is_link_local(uri: &Uri) -> bool {
    uri.host() == Some("metadata.google.internal")
        || matches!(host_ip(uri), Some(IpAddr::V4(ip)) if ip.is_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_environment_variables_select_the_proxy() {
        for (variables, url, expected) in [
            ("", "https://rp.example", "direct"),
            ("https_proxy=proxy:3128", "https://rp.example", "http://proxy:3128/"),
            ("HTTPS_PROXY=proxy:3128", "http://rp.example", "direct"),
            ("HTTP_PROXY= ALL_PROXY=https://me:pw@proxy", "http://rp.example", "https://proxy/"),
            ("ALL_PROXY=proxy no_proxy=a,.example", "https://rp.example", "direct"),
            ("ALL_PROXY=proxy NO_PROXY=*", "https://192.0.2.1", "direct"),
            ("ALL_PROXY=proxy", "http://localhost:4318", "direct"),
            ("ALL_PROXY=proxy", "http://169.254.0.1", "direct"),
            ("ALL_PROXY=127.0.0.1:9", "http://localhost:4318", "http://127.0.0.1:9/"),
            ("ALL_PROXY=socks5://proxy", "https://rp.example", "ALL_PROXY names no HTTP proxy"),
            ("ALL_PROXY=http://me:p#w@proxy", "https://rp.example", "ALL_PROXY names no"),
            ("HTTPS_PROXY=http://", "https://rp.example", "HTTPS_PROXY names no HTTP proxy"),
        ] {
            let env_var = |name: &str| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
            };

            let actual = match proxy_for(&url.parse().unwrap(), env_var) {
                Ok(proxy) => proxy.map_or("direct".to_owned(), |proxy| proxy.uri().to_string()),
                Err(error) => error.to_string(),
            };
            assert!(actual.starts_with(expected), "{variables}, {url}: {actual}");
        }
    }
}
