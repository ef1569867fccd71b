//! Public endpoints: the Shared Signals discovery document, issuers' keys, and Token Status Lists.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{
    ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE,
    ETAG, HOST, HeaderMap, HeaderValue, IF_NONE_MATCH, VARY,
};
use axum::response::{IntoResponse, Response};
use jeton_core::issuer::{self, Issuer};
use jeton_core::text::hex;
use jeton_server_api::http::json;
use jeton_server_base::calls::failures::response_build_failure;
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::failure::reason;
use jeton_wire::{Failure, check};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tonic::Code;

use super::receiver::{HttpResult, not_found};
use super::streams::{
    LEGACY_POLL_METHOD, LEGACY_PUSH_METHOD, POLL_METHOD, PUSH_METHOD, endpoint_url,
};
use crate::jwt::sign;
use crate::signals::Transmitter;

/// How long HTTP clients may cache an issuer's JWK set, in seconds. By default, a new key is
/// published more than this long before it starts signing, so all caches have it in time.
const KEY_SET_MAX_AGE_S: u64 = 300;

/// Returns an issuer's discovery document: `GET /.well-known/ssf-configuration`, followed by the
/// path of the issuer's URL.
pub(super) async fn serve_discovery_document(
    State(transmitter): State<Arc<Transmitter>>,
    request: Request,
) -> HttpResult {
    let path = request.uri().path().trim_start_matches("/.well-known/ssf-configuration");
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or(request.uri().host()).unwrap_or_default();

    let mut issuers = read_state(&transmitter.services.node, |rows, _| issuer::load_all(rows))?;
    issuers.retain(|(_, stored)| {
        let (_, issuer_path) = host_and_path(&stored.issuer);
        issuer_path.trim_end_matches('/') == path.trim_end_matches('/')
    });

    // Use the `Host` header only to choose between several issuers whose URLs have this path.
    // Otherwise ignore the header, because a proxy may have replaced it.
    if issuers.len() > 1 {
        issuers.retain(|(_, stored)| {
            let (issuer_host, _) = host_and_path(&stored.issuer);
            issuer_host.eq_ignore_ascii_case(host)
        });
    }
    let [(tenant, stored)] = &issuers[..] else {
        let message = "no issuer has this address: see `jeton issuer list`. Proxies must keep the \
                     header Host, which distinguishes issuers";
        return Err(not_found(message));
    };

    let url_for = |path: &str| endpoint_url(&stored.issuer, tenant, path);
    let metadata = json!({
        "spec_version": "1_0",
        "issuer": &*stored.issuer.url,
        "jwks_uri": url_for("jwks.json"),
        "delivery_methods_supported": [
            PUSH_METHOD,
            POLL_METHOD,
            LEGACY_PUSH_METHOD,
            LEGACY_POLL_METHOD,
        ],
        "configuration_endpoint": url_for("ssf/stream"),
        "status_endpoint": url_for("ssf/status"),
        "verification_endpoint": url_for("ssf/verify"),
        "authorization_schemes": [{ "spec_urn": "urn:ietf:rfc:6749" }],
        "default_subjects": "ALL",
        // Declare that receivers must not ignore these parts of an event's subject. Otherwise a
        // receiver that understands only `user` would revoke all of the user's sessions for an
        // event about a single session.
        "critical_subject_members": ["session", "application", "device"],
    });
    Ok(cacheable_response("application/json", KEY_SET_MAX_AGE_S, metadata.to_string()))
}

/// Splits the issuer's URL into its host, with any port, and its path.
fn host_and_path(issuer: &Issuer) -> (&str, &str) {
    let without_scheme = issuer.url.split_once("://").map_or(&*issuer.url, |(_, rest)| rest);
    let path_start = without_scheme.find('/').unwrap_or(without_scheme.len());
    without_scheme.split_at(path_start)
}

fn cacheable_response(
    content_type: &'static str,
    max_age_s: u64,
    body: impl Into<Body>,
) -> Response {
    let cache_control = format!("public, max-age={max_age_s}");
    let headers = [
        (CONTENT_TYPE, content_type.to_owned()),
        (CACHE_CONTROL, cache_control),
        (ACCESS_CONTROL_ALLOW_ORIGIN, "*".to_owned()),
    ];
    (headers, body.into()).into_response()
}

/// Returns the issuer's public keys: `GET /t/{tenant}/jwks.json`.
pub(super) async fn serve_key_set(
    State(transmitter): State<Arc<Transmitter>>,
    Path(tenant): Path<String>,
) -> HttpResult {
    let tenant = check::tenant(&tenant).map_err(Failure::from)?;
    let (stored, now) = read_state(&transmitter.services.node, |rows, meta| {
        Ok((issuer::load(rows, &tenant)?, meta.clock))
    })?;
    let stored_issuer = stored.ok_or_else(|| not_found("this tenant has no issuer"))?;
    let key_set = sign::key_set(&stored_issuer.issuer, now)
        .map_err(|error| response_build_failure(&error))?;
    Ok(cacheable_response("application/jwk-set+json", KEY_SET_MAX_AGE_S, key_set.to_string()))
}

/// Returns a signed Token Status List: `GET /t/{tenant}/status-lists/{number}`.
pub(super) async fn status_list(
    State(transmitter): State<Arc<Transmitter>>,
    Path((tenant, number)): Path<(String, String)>,
    request: Request,
) -> HttpResult {
    let headers = request.headers();
    let deadline = Instant::now() + json::request_timeout(headers)?;
    if request.uri().query().is_some_and(|query| query.contains("time=")) {
        let message = "only the current list is available: leave out the time";
        return Err(Failure::new(Code::Unimplemented, reason::INVALID_REQUEST, message).into());
    }

    let list_number =
        number.parse().map_err(|_| not_found("the last part of the path must be a number"))?;
    let tenant = check::tenant(&tenant).map_err(Failure::from)?;
    let list =
        transmitter.status_lists.get(&transmitter.services, &tenant, list_number, deadline).await?;
    let list = list.ok_or_else(|| not_found("there is no such list of access tokens"))?;

    let is_gzipped = accepts_gzip(headers);
    let content = if is_gzipped { list.gzipped_token } else { list.token };
    let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&content)[..16]));
    let cached_tags = headers.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    let is_cached = cached_tags.is_some_and(|cached_tags| cached_tags.contains(&etag));

    let body = if is_cached { Body::empty() } else { Body::from(content) };
    let mut response = cacheable_response("application/statuslist+jwt", list.max_age_s, body);
    let response_headers = response.headers_mut();
    response_headers.extend(etag.parse().ok().map(|tag| (ETAG, tag)));
    response_headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    if is_cached {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else if is_gzipped {
        response_headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

/// Whether the caller accepts gzip (RFC 9110 §12.5.3).
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accept_encoding_headers =
        headers.get_all(ACCEPT_ENCODING).iter().filter_map(|header| header.to_str().ok());
    accept_encoding_headers.flat_map(|list| list.split(',')).any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse();
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight: f32| weight > 0.0)
    })
}
