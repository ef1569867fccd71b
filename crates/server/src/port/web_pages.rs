//! Blocks cross-origin browser requests to a node without access control. Such a node trusts every
//! caller, and any page can make a browser on the same machine or network reach it.
//!
//! | request | accepted if |
//! |---|---|
//! | with `Origin` | this node served the page, or `web_origins` lists its origin |
//! | from a browser, without `Origin` | `Host` names this node, or a host in `web_origins` |
//! | from any other program | always, whatever its `Host` |
//!
//! It is not enough that `Origin` equals `Host`, because a page's owner can make the page's host
//! name resolve to this node (DNS rebinding). IP addresses, `localhost` and the advertised name are
//! safe, because the page's owner doesn't control them.

use std::net::IpAddr;

use jeton_server_base::calls::failures::not_executed_failure;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tonic::Code;
use tonic::codegen::http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, REFERER, USER_AGENT};
use tonic::codegen::http::uri::Authority;
use tonic::codegen::http::{HeaderMap, Request};

/// The header in which a browser reports which site initiated a request. Its presence shows that
/// the caller is a browser. `Sec-Fetch-Mode` would not show that, because Node.js sends that
/// header, too.
const FETCH_SITE: &str = "sec-fetch-site";
/// Maximum number of characters of an origin that an error message quotes.
const QUOTED_ORIGIN_CHARS_MAX: usize = 128;

/// Decides which web origins may call this node.
pub(crate) struct OriginPolicy {
    /// The value of `client_advertise`, if set.
    advertised_address: Option<Authority>,
    /// The additional origins that `web_origins` allows, normalized.
    origins: Vec<String>,
}

impl OriginPolicy {
    pub(crate) fn new(advertised: &str, origins: &[String]) -> Self {
        let origins = origins.iter().map(|origin| normalize_origin(origin)).collect();
        Self { advertised_address: advertised.parse().ok(), origins }
    }

    /// Fails if a web page from an untrusted origin may have sent this request.
    pub(crate) fn check<B>(&self, request: &Request<B>) -> Result<(), Failure> {
        let headers = request.headers();
        let origin = headers.get(ORIGIN).map(|value| String::from_utf8_lossy(value.as_bytes()));
        let may_be_from_page = origin.is_some() || is_from_browser(headers);
        if !may_be_from_page || is_exempt_path(request.uri().path()) {
            return Ok(());
        }

        let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let host = host.as_ref().or(request.uri().authority());
        let rejected_origin = match origin {
            Some(origin) if self.accepts_origin(&origin, host, headers) => return Ok(()),
            Some(origin) => origin.into_owned(),
            None if host.is_some_and(|host| self.accepts_host(host)) => return Ok(()),
            None => format!("http://{}", host.map_or("", Authority::as_str)),
        };

        let rejected_origin: String =
            rejected_origin.chars().take(QUOTED_ORIGIN_CHARS_MAX).collect();
        let message = format!(
            "web pages of {rejected_origin} may not call this node, because it has no access \
             control: add the origin to the setting web_origins, or set access_control"
        );
        Err(not_executed_failure(Code::PermissionDenied, reason::PERMISSION_DENIED, message))
    }

    fn accepts_origin(&self, origin: &str, host: Option<&Authority>, headers: &HeaderMap) -> bool {
        // A proxy may have rewritten `Host`, so that it differs from `Origin`. So the request also
        // counts as same-origin if the browser reports that in `Sec-Fetch-Site`.
        let is_same_origin = headers.get(FETCH_SITE).is_some_and(|site| site == "same-origin");
        let is_own_page = |page: Authority| {
            let has_own_address =
                host == Some(&page) || self.advertised_address.as_ref() == Some(&page);
            self.is_trusted_host(page.host()) && (is_same_origin || has_own_address)
        };
        self.origins.contains(&normalize_origin(origin))
            || authority(origin).is_some_and(is_own_page)
    }

    fn accepts_host(&self, host: &Authority) -> bool {
        let mut allowed_hosts = self.origins.iter().filter_map(|origin| authority(origin));
        self.is_trusted_host(host.host())
            || allowed_hosts.any(|address| address.host().eq_ignore_ascii_case(host.host()))
    }

    /// Returns whether a host name is safe from DNS rebinding.
    fn is_trusted_host(&self, name: &str) -> bool {
        let is_ip_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let advertised_host = self.advertised_address.as_ref().map(Authority::host);
        let is_advertised = advertised_host.is_some_and(|host| host.eq_ignore_ascii_case(name));
        is_ip_address || is_advertised || name.eq_ignore_ascii_case("localhost")
    }
}

/// Returns an error message if a configured origin is invalid.
pub(crate) fn origin_error(origin: &str) -> Option<String> {
    let is_origin = authority(&normalize_origin(origin)).is_some_and(|address| {
        !address.host().is_empty() && !address.as_str().contains(['@', '*'])
    });
    if is_origin {
        return None;
    }
    Some(format!(
        "names \"{origin}\", which is not an origin: write https://HOST or http://HOST:PORT"
    ))
}

/// Normalizes an origin to the form that browsers send.
fn normalize_origin(origin: &str) -> String {
    let origin = origin.trim().trim_end_matches('/').to_ascii_lowercase();
    let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}

/// Returns the host and port of an origin. Returns `None` for `null`, which browsers send for
/// sandboxed pages and local files.
fn authority(origin: &str) -> Option<Authority> {
    origin.strip_prefix("http://").or(origin.strip_prefix("https://"))?.parse().ok()
}

/// Returns whether a request without `Origin`, such as a same-origin `GET`, comes from a browser.
///
/// No single header is reliable: browsers send `Sec-Fetch-Site` only over TLS or to `localhost`,
/// and a page can disable `Referer`. A Mozilla user agent counts only together with
/// `Accept-Language`, because PowerShell and some monitoring tools use that user agent, too.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let is_mozilla = |agent: &[u8]| agent.starts_with(b"Mozilla/");
    headers.contains_key(FETCH_SITE)
        || headers.contains_key(REFERER)
        || (headers.contains_key(ACCEPT_LANGUAGE)
            && headers.get(USER_AGENT).is_some_and(|agent| is_mozilla(agent.as_bytes())))
}

/// Whether a path is public, or authenticates its callers itself.
fn is_exempt_path(path: &str) -> bool {
    let path_segments: Vec<&str> = path.split('/').skip(1).take(4).collect();
    matches!(
        path_segments[..],
        ["livez" | "readyz" | "openapi.json"]
            | ["oauth2" | ".well-known", ..]
            | ["t", _, "oauth2" | "jwks.json" | "status-lists", ..]
    )
}
