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
use jeton_server_base::calls::failures::not_created;
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::failure::reason;
use jeton_wire::{Failure, check};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tonic::Code;

use super::receiver::{HttpResult, not_found};
use super::streams::{OLDER_POLL, OLDER_PUSH, POLL, PUSH, endpoint};
use crate::jwt::sign;
use crate::signals::Transmitter;

/// How long clients may cache a key set, in seconds. A new key is published for longer before it
/// signs.
const KEYS_KEPT_S: u64 = 300;

/// `GET /.well-known/ssf-configuration`, followed by the path of the issuer.
pub(super) async fn discover(
    State(transmitter): State<Arc<Transmitter>>,
    request: Request,
) -> HttpResult {
    let path = request.uri().path().trim_start_matches("/.well-known/ssf-configuration");
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or(request.uri().host()).unwrap_or_default();
    let mut all = read_state(&transmitter.services.node, |rows, _| issuer::all(rows))?;
    let named = |issuer: &Issuer| {
        let url = issuer.url.split_once("://").map_or(&*issuer.url, |(_, rest)| rest);
        let (host, path) = url.split_at(url.find('/').unwrap_or(url.len()));
        (host.to_owned(), path.to_owned())
    };
    let is_named =
        |issuer: &Issuer| named(issuer).1.trim_end_matches('/') == path.trim_end_matches('/');
    all.retain(|(_, kept)| is_named(&kept.issuer));
    // A proxy may have removed the host. If only one issuer has this path, it is the right one.
    if all.len() > 1 {
        all.retain(|(_, kept)| named(&kept.issuer).0.eq_ignore_ascii_case(host));
    }
    let [(tenant, kept)] = &all[..] else {
        let words = "no issuer has this address: see `jeton issuer list`. Proxies must keep the \
                     header Host, which distinguishes issuers";
        return Err(not_found(words));
    };
    let at = |path: &str| endpoint(&kept.issuer, tenant, path);
    let metadata = json!({
        "spec_version": "1_0",
        "issuer": &*kept.issuer.url,
        "jwks_uri": at("jwks.json"),
        "delivery_methods_supported": [PUSH, POLL, OLDER_PUSH, OLDER_POLL],
        "configuration_endpoint": at("ssf/stream"),
        "status_endpoint": at("ssf/status"),
        "verification_endpoint": at("ssf/verify"),
        "authorization_schemes": [{ "spec_urn": "urn:ietf:rfc:6749" }],
        "default_subjects": "ALL",
        // Otherwise a receiver that reads only `user` would end all of the user's sessions.
        "critical_subject_members": ["session", "application", "device"],
    });
    Ok(public("application/json", KEYS_KEPT_S, metadata.to_string()))
}

fn public(kind: &'static str, keep_s: u64, body: impl Into<Body>) -> Response {
    let keep = format!("public, max-age={keep_s}");
    let headers = [
        (CONTENT_TYPE, kind.to_owned()),
        (CACHE_CONTROL, keep),
        (ACCESS_CONTROL_ALLOW_ORIGIN, "*".to_owned()),
    ];
    (headers, body.into()).into_response()
}

/// `GET /t/{tenant}/jwks.json`.
pub(super) async fn keys(
    State(transmitter): State<Arc<Transmitter>>,
    Path(tenant): Path<String>,
) -> HttpResult {
    let tenant = check::tenant(&tenant).map_err(Failure::from)?;
    let (kept, now) = read_state(&transmitter.services.node, |rows, meta| {
        Ok((issuer::of(rows, &tenant)?, meta.clock))
    })?;
    let kept = kept.ok_or_else(|| not_found("this tenant has no issuer"))?;
    let set = sign::key_set(&kept.issuer, now).map_err(|error| not_created(&error))?;
    Ok(public("application/jwk-set+json", KEYS_KEPT_S, set.to_string()))
}

/// `GET /t/{tenant}/status-lists/{number}`.
pub(super) async fn status_list(
    State(transmitter): State<Arc<Transmitter>>,
    Path((tenant, number)): Path<(String, String)>,
    request: Request,
) -> HttpResult {
    let headers = request.headers();
    let until = Instant::now() + json::deadline(headers)?;
    if request.uri().query().is_some_and(|query| query.contains("time=")) {
        let words = "only the current list is available: leave out the time";
        return Err(Failure::new(Code::Unimplemented, reason::INVALID_REQUEST, words).into());
    }
    let number =
        number.parse().map_err(|_| not_found("the last part of the path must be a number"))?;
    let tenant = check::tenant(&tenant).map_err(Failure::from)?;
    let served =
        transmitter.status_lists.get(&transmitter.services, &tenant, number, until).await?;
    let served = served.ok_or_else(|| not_found("there is no such list of access tokens"))?;
    let is_gzipped = takes_gzip(headers);
    let form = if is_gzipped { served.gzipped } else { served.token };
    let tag = format!("\"{}\"", hex::encode(&Sha256::digest(&form)[..16]));
    let known = headers.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    let is_known = known.is_some_and(|known| known.contains(&tag));
    let body = if is_known { Body::empty() } else { Body::from(form) };
    let mut response = public("application/statuslist+jwt", served.keep_s, body);
    let response_headers = response.headers_mut();
    response_headers.extend(tag.parse().ok().map(|tag| (ETAG, tag)));
    response_headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    if is_known {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else if is_gzipped {
        response_headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

/// Whether the caller accepts gzip (RFC 9110 §12.5.3).
fn takes_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    accepted.flat_map(|all| all.split(',')).any(|one| {
        let (coding, weight) = one.split_once(';').unwrap_or((one, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse();
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight: f32| weight > 0.0)
    })
}
