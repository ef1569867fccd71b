//! HTTP-only requests: JSON bodies, OAuth endpoints, Shared Signals and status lists.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures::future::try_join_all;
use jeton_core::limits::*;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::keys::sample;
use super::operations::{family, store_logins};
use crate::costly::COSTLY;
use crate::costly::api::{self, Call, DEADLINE_MS, MESSAGE_BYTES_MAX, PIPELINE_OPERATIONS_MAX};
use crate::costly::phase::{RepeatedRequests, Setup};
use crate::costly::request::{Request, RequestTemplate, UNIQUE_TEXT};

/// The secret of the OAuth client `web`, which exists only during the run.
const SECRET: &str = "5b1f0c9a7e3d4826b0c1d2e3f4a5968778695a4b3c2d1e0f";
const ISSUER: &str = "https://id.example";
/// The maximum size of a form body.
const FORM_BYTES_MAX: usize = 16 * 1024;
/// The size in bytes of the longest RSA modulus that nodes accept.
const RSA_BYTES: usize = 1_024;
const JSON_HEADER: &str = "Content-Type: application/json\r\n";
/// The header that requests a signed introspection response.
const ACCEPT_JWT_HEADER: &str = "Accept: application/token-introspection+jwt\r\n";

/// Returns the key that signs access tokens and client assertions.
fn signing_key() -> Result<Ed25519KeyPair> {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).map_err(|error| anyhow!("no key: {error}"))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the node flags that configure the OAuth clients of the tenant that sends expensive
/// requests. Writes those clients' keys to `dir`.
pub fn flags(dir: &Path) -> Result<Vec<String>> {
    let public_key = URL_SAFE_NO_PAD.encode(signing_key()?.public_key());
    // Use arbitrary bytes as the RSA modulus. The test needs no matching private key, because an
    // invalid signature is as expensive to verify as a valid one.
    let modulus = URL_SAFE_NO_PAD.encode([0xd7; RSA_BYTES]);
    let keys = json!({"keys": [
        {"kid": "EdDSA", "kty": "OKP", "crv": "Ed25519", "x": public_key},
        {"kid": "RS256", "kty": "RSA", "n": modulus, "e": "AQAB"},
    ]});
    let file = dir.join("keys.json");
    std::fs::write(&file, keys.to_string())?;

    let hash = hex(digest(&SHA256, SECRET.as_bytes()).as_ref());
    let permissions = format!(r#"tenant = "{COSTLY}", revoke = "any", introspect = "any""#);
    let web_client =
        format!(r#"id = "web", secret_sha256 = "{hash}", access_token_kind = "access""#);
    let signer_client = format!(r#"id = "signer", keys = {file:?}"#);
    Ok(vec![
        "--gateway-clients".into(),
        format!(r#"[{{ {web_client}, {permissions} }}, {{ {signer_client}, {permissions} }}]"#),
        "--access-token-keys".into(),
        format!(r#"[{{ tenant = "{COSTLY}", file = {file:?}, issuer = "{ISSUER}" }}]"#),
    ])
}

async fn store_issuer(setup: &Setup<'_>) -> Result<()> {
    // Create the tenant's issuer unless it exists. Several kinds of requests may be prepared
    // concurrently, so no kind can assume that another has already created the issuer.
    let issuers = setup.call("ListIssuers", json!({})).await?;
    if issuers["issuers"].as_array().is_none_or(Vec::is_empty) {
        setup.call("SetIssuer", json!({"url": ISSUER})).await?;
    }
    Ok(())
}

fn post(path: &str, headers: &str, body: impl Into<String>) -> Request {
    let headers = format!("{headers}Jeton-Deadline-Ms: {DEADLINE_MS}\r\n");
    Request::http(&format!("POST /t/{COSTLY}/{path}"), &headers, &RequestTemplate::new(body.into()))
}

fn get(path: &str, headers: &str) -> Request {
    Request::http(&format!("GET /t/{COSTLY}/{path}"), headers, &RequestTemplate::default())
}

fn basic_auth_header() -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("web:{SECRET}")))
}

fn form_request(endpoint: &str, headers: &str, form_request: String) -> Request {
    let headers = format!("{headers}Content-Type: application/x-www-form-urlencoded\r\n");
    post(&format!("oauth2/{endpoint}"), &headers, form_request)
}

/// Builds maximum-size JSON bodies that are filled with whitespace, escapes, list items, map
/// entries or nested arrays.
pub async fn bodies(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    let token = r#""tokens":[{"subject":"s","client":"c"}"#;
    let shapes = [
        ("CheckAccess", token, " ", "]"),
        ("CheckAccess", token, ",{}", "]"),
        ("CheckAccess", r#""tokens":[{"subject":""#, r"\u0061", r#""}]"#),
        ("CheckAccess", r#""tokens":"#, "[", ""),
        ("CountFamilies", r#""filter":{"attributes":{"#, r#""a":"b","#, r#""b":"c"}}"#),
        ("Transact", r#""then":["#, r#"{"putRecord":{}},"#, "{}]"),
    ];

    let mut requests = Vec::new();
    // Always include the first of the body templates in `shapes`, which is a valid request. So even
    // the short version of the test sends a request that succeeds.
    for (method, first, middle, last) in shapes[..1].iter().chain(sample(setup, &shapes[1..])) {
        for count in setup.rng.sizes_up_to((MESSAGE_BYTES_MAX - 100) / middle.len()) {
            let body = format!(r#"{{"tenant":"{COSTLY}",{first}{}{last}}}"#, middle.repeat(count));
            requests.push(api::json_request(&api::method(method)?, &RequestTemplate::fixed(body)));
        }
    }

    let oversized = RequestTemplate::fixed(" ".repeat(MESSAGE_BYTES_MAX + 1));
    requests.push(api::json_request(&api::method("CheckAccess")?, &oversized));
    Ok(requests.into())
}

/// Builds maximum-size introspection and revocation forms. The introspected tokens belong to a
/// maximum-size family and record, and some requests ask for a signed response.
pub async fn forms(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_issuer(setup).await?;
    let subject = setup.subject();
    let create_response =
        setup.call("CreateFamily", family(setup, subject, PAYLOAD_BYTES_MAX)).await?;
    let refresh_token = create_response["token"].as_str().context("no family was created")?;

    // Store a reference token whose record is a large JSON document.
    let reference_token = setup.rng.text(4_096);
    let numbers = "0,".repeat(setup.rng.near(RECORD_VALUE_BYTES_MAX / 2 - 32));
    let value = STANDARD.encode(format!(r#"{{"client_id":"web","numbers":[{numbers}0]}}"#));
    let key = STANDARD.encode(&digest(&SHA256, reference_token.as_bytes()).as_ref()[..16]);
    let record = json!({"kind": "access", "key": key, "value": value, "lifetimeMs": 600_000,
        "roots": {"subject": subject}});
    setup.call("PutRecord", record).await?;

    let mut requests = Vec::new();
    for token in [refresh_token, reference_token] {
        // Fill the rest of the form with 31 parameters of percent-encoded text.
        let capacity = (FORM_BYTES_MAX - token.len() - 6) / 31 - 5;
        let padding: String =
            (1..32).map(|index| format!("&p{index}={}", "%61".repeat(capacity / 3))).collect();
        for headers in [basic_auth_header(), basic_auth_header() + ACCEPT_JWT_HEADER] {
            requests.push(form_request("introspect", &headers, format!("token={token}{padding}")));
        }
    }

    for bytes in [4_000, FORM_BYTES_MAX] {
        requests.push(form_request(
            "revoke",
            &basic_auth_header(),
            format!("token={UNIQUE_TEXT}{}", setup.rng.text(bytes)),
        ));
    }
    Ok(requests.into())
}

/// Builds a JWT with large claims. Its signature is valid only if the algorithm is `EdDSA`.
fn jwt(setup: &Setup<'_>, algorithm: &str, subject: &str, bytes: usize) -> Result<String> {
    let now = clock_gettime(ClockId::Realtime).tv_sec;
    let (issuer, kind) = if subject == "signer" { (subject, "JWT") } else { (ISSUER, "at+jwt") };
    let claims = json!({"iss": issuer, "aud": ISSUER, "sub": subject, "client_id": "web",
        "jti": setup.rng.text(ID_BYTES_MAX), "iat": now, "exp": now + 600,
        "numbers": vec![0; bytes * 3 / 8]});
    let header = json!({"alg": algorithm, "kid": algorithm, "typ": kind});

    let signing_input =
        [header, claims].map(|part: Value| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = match algorithm {
        "EdDSA" => signing_key()?.sign(signing_input.as_bytes()).as_ref().to_vec(),
        _ => vec![0x55; RSA_BYTES],
    };
    Ok(format!("{signing_input}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Builds requests with maximum-size JWT access tokens and client assertions.
pub async fn tokens(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_issuer(setup).await?;
    let bytes = setup.rng.near(FORM_BYTES_MAX - 2_400);
    let mut requests = Vec::new();
    for algorithm in ["EdDSA", "RS256"] {
        let token = format!("token={}", jwt(setup, algorithm, "alice", bytes)?);
        requests.push(form_request(
            "introspect",
            &(basic_auth_header() + ACCEPT_JWT_HEADER),
            token.clone(),
        ));
        requests.push(form_request("revoke", &basic_auth_header(), token));
    }

    let kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
    let assertion = jwt(setup, "EdDSA", "signer", bytes)?;
    let fields = format!("token=none&client_assertion_type={kind}&client_assertion={assertion}");
    requests.push(form_request("introspect", "", fields));
    Ok(requests.into())
}

/// Builds a Global Token Revocation request for a user with many large logins. Only the first
/// request revokes the logins; its repetitions find them already revoked.
pub async fn logout(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_logins(setup, 500).await?;
    let body = json!({"sub_id": {"format": "opaque", "id": setup.subject()}}).to_string();
    let request =
        post("oauth2/global-token-revocation", &(basic_auth_header() + JSON_HEADER), body);
    Ok(RepeatedRequests { requests: vec![request], operations_max: 5_000 })
}

/// Creates the maximum number of streams, and builds polls that fetch large events but never
/// acknowledge them. The node must sign every event again for every response.
pub async fn signals(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_issuer(setup).await?;
    let rng = &setup.rng;
    let streams = setup.rng.scaled(STREAMS_MAX);

    if setup.claim_fixture("streams") {
        let calls = (0..streams).map(|index| {
            let stream = json!({"tenant": COSTLY, "id": format!("s{index}"), "poll": true,
                "description": rng.text(STREAM_BYTES_MAX - 1_024)});
            Ok(Call::new("SetStream", json!({"stream": stream}))?.grpc())
        });
        let calls = calls.collect::<Result<Vec<_>>>()?;
        try_join_all(calls.chunks(STREAMS_MAX / 8).map(|chunk| setup.store(chunk.to_vec())))
            .await?;
    }

    let details = json!({"credential_type": "password", "change_type": "update",
        "reason_admin": {"en": rng.text(rng.near(SIGNAL_BYTES_MAX - 128))}});
    let signal =
        json!({"subject": "alice", "event": "credential-change", "details": details.to_string()});
    setup.repeat(rng.scaled(100), "SendSignal", signal.clone()).await?;

    let mut requests = setup.calls(8, [("SendSignal", signal)])?;
    requests.push(get("ssf/stream", ""));
    for count in rng.sizes_up_to(ACKNOWLEDGED_AHEAD_MAX) {
        let unknown_event_ids: Vec<_> = (0..count).map(|_| rng.text(48)).collect();
        let poll = json!({"maxEvents": 100, "returnImmediately": true, "ack": unknown_event_ids});
        let stream = format!("s{}", rng.below(streams));
        requests.push(post(&format!("ssf/poll/{stream}"), JSON_HEADER, poll.to_string()));
        requests.push(post("ssf/verify", JSON_HEADER, json!({"stream_id": stream}).to_string()));
    }
    Ok(RepeatedRequests { requests, operations_max: 2_000 })
}

/// Builds requests that fetch a status list while its tokens keep changing, so that nodes must keep
/// rebuilding, compressing and signing it.
pub async fn status_lists(setup: &Setup<'_>) -> Result<RepeatedRequests> {
    store_issuer(setup).await?;
    let track = json!({"claims": {"jti": UNIQUE_TEXT, "client": "web", "subject": UNIQUE_TEXT}});
    setup.repeat(setup.rng.scaled(20_000), "TrackAccessToken", track.clone()).await?;

    let calls = [("TrackAccessToken", track), ("RevokeWhere", json!({"subject": UNIQUE_TEXT}))];
    let mut requests = setup.calls(PIPELINE_OPERATIONS_MAX / 16, calls)?;
    for headers in ["", "Accept-Encoding: gzip\r\n"] {
        requests.extend(vec![get("status-lists/0", headers); setup.rng.scaled(8)]);
    }
    Ok(RepeatedRequests { requests, operations_max: 20_000 })
}
