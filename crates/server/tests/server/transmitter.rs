//! The checks of the OpenID Foundation's conformance suite for transmitters of Shared Signals: its
//! plans `openid-ssf-transmitter-test-plan` and `openid-ssf-transmitter-caep-test-plan`, with OAuth
//! tokens. The comment of each test names the test modules of the suite that it reproduces.

use std::collections::BTreeSet;
use std::time::Duration;

use jeton_wire::pb::admin_v1 as admin;
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::receivers::{create_api_identity, send_authorized};
use crate::signals::{
    ISSUER, ReceivedCalls, STREAM_PATH, decode_jwt_part, spawn_receiver, start, wait_for_calls,
};
use crate::signed::{Signer, write_jwks};
use crate::test_server::{TEST_TIMEOUT, TestServer, config};
use crate::web::{HttpResponse, get};

const CLOCK_OFFSET_FILE: &str = "clock";
const STATUS_PATH: &str = "/t/acme/ssf/status";
const VERIFY_PATH: &str = "/t/acme/ssf/verify";
const CAEP: &str = "https://schemas.openid.net/secevent/caep/event-type/";
const VERIFICATION: &str = "https://schemas.openid.net/secevent/ssf/event-type/verification";

/// A node that authenticates receivers by OAuth token, and all other callers by API key.
struct Transmitter {
    server: TestServer,
    signer: Signer,
    /// The `Authorization` header of the authorization server, which is also the operator.
    server_authorization: String,
    /// Holds the receivers' key, and the offset of the host's clock.
    keys_dir: TempDir,
}

impl Transmitter {
    async fn start() -> Self {
        let server = start().await;
        let roles = [admin::Role::Operator, admin::Role::AuthServer];
        let grants = roles.map(|role| admin::Grant { role: role.into(), tenant: String::new() });
        let key = create_api_identity(&server, "server", 1, grants.to_vec()).await;

        // Restart with access control, and with a key that verifies the receivers' OAuth tokens.
        let dir = server.stop().await;
        let signer = Signer::new("1", Algorithm::ES256);
        let (keys, keys_dir) = write_jwks(&[&signer], None);
        let mut config = config(dir.path());
        config.receiver_hosts = vec!["127.0.0.1:*".to_owned()];
        (config.access_control, config.access_token_keys) = (true, keys);
        config.chaos_clock_offset_file = keys_dir.path().join(CLOCK_OFFSET_FILE);
        let server_authorization = format!("Bearer {}", key.reveal());
        let server = TestServer::start_as(dir, config, Some(key)).await;
        Self { server, signer, server_authorization, keys_dir }
    }

    /// Returns an `Authorization` header with a receiver's access token for `scope`.
    fn bearer_header(&self, scope: &str) -> String {
        let claims = json!({
            "aud": ISSUER, "client_id": "suite", "sub": "suite", "scope": scope, "jti": scope,
        });
        format!("Bearer {}", self.signer.sign(claims))
    }

    /// Sends a request as the conformance suite, with a token that has the `ssf.manage` scope.
    async fn send_as_receiver(&self, method: &str, path: &str, body: &Value) -> HttpResponse {
        send_authorized(&self.server, &self.bearer_header("ssf.manage"), method, path, body).await
    }

    async fn create_stream(&self, request: Value) -> Value {
        let create_response = self.send_as_receiver("POST", STREAM_PATH, &request).await;
        assert_eq!(create_response.status, 201, "{create_response:?}");
        create_response.json()
    }

    /// Calls the API as the authorization server, and asserts that the call succeeds.
    async fn call_as_server(&self, path: &str, mut body: Value) {
        body["tenant"] = "acme".into();
        let response =
            send_authorized(&self.server, &self.server_authorization, "POST", path, &body).await;
        assert_eq!(response.status, 200, "{path}: {response:?}");
        assert!(response.json().get("refusal").is_none_or(Value::is_null), "{path}: {response:?}");
    }

    /// Polls the stream, validates each event as the suite does, and returns the events' claims.
    async fn poll(&self, stream: &Value, mut body: Value) -> Vec<Value> {
        body["returnImmediately"] = true.into();
        let response = self
            .send_as_receiver("POST", &url_path(&stream["delivery"]["endpoint_url"]), &body)
            .await;
        assert_eq!(response.header("content-type"), Some("application/json"));
        let response = response.json();
        assert!(response.get("moreAvailable").is_none_or(Value::is_boolean));

        let mut events = Vec::new();
        for (jti, token) in response["sets"].as_object().expect("sets") {
            let claims = self.verify_event(token.as_str().expect("text"), stream).await;
            assert_eq!(claims["jti"], *jti);
            events.push(claims);
        }
        events
    }

    /// Verifies an event's signature and the claims common to all events, and returns its claims.
    async fn verify_event(&self, token: &str, stream: &Value) -> Value {
        let keys: JwkSet =
            serde_json::from_value(get(self.server.addr, "/t/acme/jwks.json").await.json())
                .expect("keys");
        let header = decode_jwt_part(token, 0);
        assert_eq!((&header["typ"], &header["alg"]), (&json!("secevent+jwt"), &json!("RS256")));
        let key = keys.find(header["kid"].as_str().expect("a key id")).expect("a published key");

        let mut validation = Validation::new(Algorithm::RS256);
        validation.required_spec_claims.clear();
        validation.set_issuer(&[stream["iss"].as_str().expect("an issuer")]);
        validation.set_audience(&[stream["aud"].as_str().expect("an audience")]);
        let key = DecodingKey::from_jwk(key).expect("a key");
        let claims = decode::<Value>(token, &key, &validation).expect("a genuine token").claims;

        // An event must have neither `sub` nor `exp`, so that it can't pass for another kind of
        // JWT.
        assert!(claims.get("sub").is_none() && claims.get("exp").is_none(), "{claims}");
        assert_eq!(claims["events"].as_object().expect("events").len(), 1);
        assert!(claims["iat"].as_u64() <= Some(jsonwebtoken::get_current_timestamp()));
        assert!(claims.get("txn").is_none_or(Value::is_string));
        claims
    }
}

fn url_path(url: &Value) -> String {
    let url = url.as_str().expect("a URL");
    url.strip_prefix("https://jeton.example").expect("a URL of this node").to_owned()
}

fn string_set(array: &Value) -> BTreeSet<&str> {
    array.as_array().expect("a list").iter().filter_map(Value::as_str).collect()
}

/// Returns whether `claims` is the stream's verification event for `state`.
fn is_verification_event(claims: &Value, stream: &Value, state: &str) -> bool {
    let subject = json!({ "format": "opaque", "id": stream["stream_id"] });
    claims["sub_id"] == subject && claims["events"][VERIFICATION]["state"] == state
}

/// Reproduces the conformance module `openid-ssf-transmitter-metadata`.
#[tokio::test(flavor = "multi_thread")]
async fn metadata_contains_the_required_fields() {
    let server = start().await;
    let metadata = get(server.addr, "/.well-known/ssf-configuration/acme").await.json();
    assert_eq!((&metadata["issuer"], &metadata["spec_version"]), (&json!(ISSUER), &json!("1_0")));
    for name in ["jwks_uri", "configuration_endpoint", "status_endpoint", "verification_endpoint"] {
        assert!(metadata[name].as_str().is_some_and(|url| url.starts_with("https://")), "{name}");
    }

    let schemes = metadata["authorization_schemes"].as_array().expect("schemes");
    assert!(schemes.contains(&json!({ "spec_urn": "urn:ietf:rfc:6749" })));
    assert_eq!(metadata["default_subjects"], "ALL");
    let methods = string_set(&metadata["delivery_methods_supported"]);
    assert!(methods.contains("urn:ietf:rfc:8935") && methods.contains("urn:ietf:rfc:8936"));
    let members = string_set(&metadata["critical_subject_members"]);
    assert_eq!(members, BTreeSet::from(["application", "device", "session"]));

    let keys = get(server.addr, &url_path(&metadata["jwks_uri"])).await.json();
    for key in keys["keys"].as_array().expect("keys") {
        assert_eq!((&key["kty"], &key["use"]), (&json!("RSA"), &json!("sig")));
        assert!(key["kid"].is_string() && key.get("d").is_none());

        // The modulus has at least 256 bytes, encoded in base64.
        assert!(key["n"].as_str().is_some_and(|n| n.len() >= 256 * 4 / 3), "2,048 bits");
    }
    server.stop().await;
}

/// Reproduces the conformance modules `openid-ssf-stream-control-happy-path`,
/// `…-create-stream-without-delivery`, `…-create-stream-with-duplicate-config` and
/// `…-poll-endpoint-url-unique-per-stream`.
#[tokio::test(flavor = "multi_thread")]
async fn stream_configuration_matches_the_receivers_requests() {
    let node = Transmitter::start().await;
    let known_events = ["session-revoked", "credential-change", "device-compliance-change"];
    let known_events = known_events.map(|event| format!("{CAEP}{event}"));
    let mut requested_events = known_events.to_vec();
    requested_events
        .push("https://schemas.openid.net/secevent/suite/event-type/unknown".to_owned());

    let created_stream = node
        .create_stream(json!({ "description": "suite", "events_requested": requested_events }))
        .await;
    assert_eq!((&created_stream["iss"], &created_stream["aud"]), (&json!(ISSUER), &json!("suite")));
    assert_eq!(created_stream["delivery"]["method"], "urn:ietf:rfc:8936");
    let known_events = BTreeSet::from(known_events.each_ref().map(String::as_str));
    assert_eq!(
        string_set(&created_stream["events_delivered"]),
        known_events,
        "only known event types"
    );
    assert!(string_set(&created_stream["events_supported"]).is_superset(&known_events));

    let id = created_stream["stream_id"].clone();
    let path = format!("{STREAM_PATH}?stream_id={}", id.as_str().expect("a stream id"));
    let read_stream = async || node.send_as_receiver("GET", &path, &Value::Null).await.json();
    assert_eq!(read_stream().await, created_stream);

    // PATCH changes only the given fields.
    let change = json!({ "stream_id": id, "description": "changed" });
    let patch_response = node.send_as_receiver("PATCH", STREAM_PATH, &change).await;
    assert_eq!((patch_response.status, &patch_response.json()), (200, &read_stream().await));
    assert_eq!(patch_response.json()["description"], "changed");
    assert_eq!(
        patch_response.json()["events_delivered"],
        created_stream["events_delivered"],
        "unchanged"
    );

    // PUT replaces the configuration, so the description is removed.
    let event_types = json!([format!("{CAEP}session-revoked")]);
    let (url, _calls) = spawn_receiver(|_| Some(202)).await;
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    let replace = json!({ "stream_id": id, "events_requested": event_types, "delivery": delivery });
    let put_response = node.send_as_receiver("PUT", STREAM_PATH, &replace).await;
    assert_eq!((put_response.status, &put_response.json()), (200, &read_stream().await));
    let replaced_stream = put_response.json();
    assert_eq!(
        (replaced_stream.get("description"), &replaced_stream["delivery"]),
        (None, &delivery)
    );
    assert_eq!(
        (&replaced_stream["events_requested"], &replaced_stream["events_delivered"]),
        (&event_types, &event_types)
    );

    // Each stream has its own poll URL.
    let other_stream = node.create_stream(json!({})).await;
    assert_ne!(
        other_stream["delivery"]["endpoint_url"],
        created_stream["delivery"]["endpoint_url"]
    );
    let all_streams = node.send_as_receiver("GET", STREAM_PATH, &Value::Null).await.json();
    assert!(all_streams.as_array().expect("streams").contains(&other_stream), "{all_streams}");

    for status in ["paused", "disabled", "enabled"] {
        let status_request = json!({ "stream_id": id, "status": status, "reason": "suite" });
        let status_response = node.send_as_receiver("POST", STATUS_PATH, &status_request).await;
        assert_eq!(
            (status_response.status, &status_response.json()["status"]),
            (200, &json!(status))
        );
        let path = path.replace(STREAM_PATH, STATUS_PATH);
        assert_eq!(
            node.send_as_receiver("GET", &path, &Value::Null).await.json(),
            status_response.json()
        );
    }

    assert_eq!(node.send_as_receiver("DELETE", &path, &Value::Null).await.status, 204);
    node.server.stop().await;
}

/// Reproduces the conformance modules `openid-ssf-stream-control-error-…`,
/// `openid-ssf-transmitter-stream-verification-error-…` and
/// `openid-ssf-transmitter-poll-endpoint-authorization`.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_the_status_codes_of_the_specification() {
    let node = Transmitter::start().await;
    let stream = node.create_stream(json!({})).await;
    let id = stream["stream_id"].as_str().expect("a stream id");
    let with_stream_id = |path: &str, id: &str| format!("{path}?stream_id={id}");
    let poll_path = url_path(&stream["delivery"]["endpoint_url"]);
    let enable_request = |id: &str| json!({ "stream_id": id, "status": "enabled" });
    let stream_requests = |id: &str| {
        [
            ("GET", with_stream_id(STREAM_PATH, id), Value::Null),
            ("PATCH", STREAM_PATH.to_owned(), json!({ "stream_id": id })),
            ("PUT", STREAM_PATH.to_owned(), json!({ "stream_id": id })),
            ("DELETE", with_stream_id(STREAM_PATH, id), Value::Null),
            ("GET", with_stream_id(STATUS_PATH, id), Value::Null),
            ("POST", STATUS_PATH.to_owned(), enable_request(id)),
            ("POST", VERIFY_PATH.to_owned(), json!({ "stream_id": id })),
        ]
    };
    let create_and_poll_requests =
        [("POST", STREAM_PATH.to_owned(), json!({})), ("POST", poll_path, json!({}))];
    let status_and_challenge = |response: &HttpResponse| {
        let header = response.header("www-authenticate").unwrap_or_default().to_owned();
        (response.status, header)
    };

    // Every endpoint responds with 401 to a missing or invalid token.
    for (method, path, body) in stream_requests(id).into_iter().chain(create_and_poll_requests) {
        // Without a token, the `WWW-Authenticate` header has no error code, so check only the HTTP
        // status.
        let anonymous_response = send_authorized(&node.server, "", method, &path, &body).await;
        assert_eq!(
            status_and_challenge(&anonymous_response).0,
            401,
            "{method} {path}: {anonymous_response:?}"
        );
        for token in ["Bearer invalid", "Bearer e30.e30.e30"] {
            let response = send_authorized(&node.server, token, method, &path, &body).await;
            let expected = (401, "Bearer error=\"invalid_token\"".to_owned());
            assert_eq!(status_and_challenge(&response), expected, "{method} {path}: {response:?}");
        }
    }

    // A token in the query string doesn't authenticate the caller.
    let token = node.bearer_header("ssf.manage").replace("Bearer ", "");
    let query = format!("{}&access_token={token}", with_stream_id(STREAM_PATH, id));
    let headers = [("Content-Type", "application/json")];
    let response = crate::web::request(node.server.addr, "GET", &query, &headers, b"").await;
    assert_eq!(status_and_challenge(&response), (401, "Bearer".to_owned()), "the token is ignored");

    // A read-only token can't create a stream.
    let response = send_authorized(
        &node.server,
        &node.bearer_header("ssf.read"),
        "POST",
        STREAM_PATH,
        &json!({}),
    )
    .await;
    assert_eq!(
        status_and_challenge(&response),
        (403, "Bearer error=\"insufficient_scope\"".to_owned())
    );

    // Malformed JSON gets 400.
    let manage_token = node.bearer_header("ssf.manage");
    for (method, path) in [
        ("POST", STREAM_PATH),
        ("PATCH", STREAM_PATH),
        ("PUT", STREAM_PATH),
        ("POST", STATUS_PATH),
        ("POST", VERIFY_PATH),
    ] {
        for broken in [";{ broken", "{\"stream_id\": "] {
            let headers = [headers[0], ("Authorization", &*manage_token)];
            let response =
                crate::web::request(node.server.addr, method, path, &headers, broken.as_bytes())
                    .await;
            assert_eq!(response.status, 400, "{method} {path} {broken}: {response:?}");
        }
    }

    // Every request for a deleted stream gets 404.
    let path = with_stream_id(STREAM_PATH, id);
    assert_eq!(node.send_as_receiver("DELETE", &path, &Value::Null).await.status, 204);
    for (method, path, body) in stream_requests(id) {
        let response = node.send_as_receiver(method, &path, &body).await;
        assert_eq!(response.status, 404, "{method} {path}: {response:?}");
    }
    node.server.stop().await;
}

/// Reproduces the conformance modules `openid-ssf-transmitter-stream-verification-poll-only`,
/// `…-poll-and-ack`, `…-ack-only`, `…-set-errs`,
/// `openid-ssf-transmitter-paused-stream-holds-events` and `…-disabled-stream-drops-events`.
#[tokio::test(flavor = "multi_thread")]
async fn verification_event_is_delivered_by_polling() {
    let node = Transmitter::start().await;
    let stream = node.create_stream(json!({})).await;
    let verify = async |state: &str| {
        let request = json!({ "stream_id": stream["stream_id"], "state": state });
        assert_eq!(node.send_as_receiver("POST", VERIFY_PATH, &request).await.status, 204);
    };

    verify("one").await;
    let first_events = node.poll(&stream, json!({ "maxEvents": 10 })).await;
    assert!(
        first_events.len() == 1 && is_verification_event(&first_events[0], &stream, "one"),
        "{first_events:?}"
    );

    // Acknowledge an event and fetch the next one in the same request.
    verify("two").await;
    let ack = json!({ "maxEvents": 10, "ack": [first_events[0]["jti"]] });
    let second_events = node.poll(&stream, ack).await;
    assert!(
        second_events.len() == 1 && is_verification_event(&second_events[0], &stream, "two"),
        "{second_events:?}"
    );

    // Acknowledge without fetching.
    let ack = json!({ "maxEvents": 0, "ack": [second_events[0]["jti"]] });
    assert_eq!(node.poll(&stream, ack).await, [Value::Null; 0]);

    // Report an error for an event.
    verify("three").await;
    let third_events = node.poll(&stream, json!({})).await;
    let jti = third_events[0]["jti"].as_str().expect("a jti");
    let errors = json!({ jti: { "err": "authentication_failed", "description": "suite" } });
    let events = node.poll(&stream, json!({ "maxEvents": 0, "setErrs": errors })).await;
    assert_eq!(events, [Value::Null; 0]);
    node.poll(&stream, json!({ "ack": [jti] })).await;

    // A paused stream retains an event, and a disabled stream drops it.
    let set_status = async |status: &str| {
        let request = json!({ "stream_id": stream["stream_id"], "status": status });
        assert_eq!(node.send_as_receiver("POST", STATUS_PATH, &request).await.status, 200);
    };
    for (status, retained) in [("paused", 1), ("disabled", 0)] {
        set_status(status).await;
        verify(status).await;
        assert_eq!(node.poll(&stream, json!({})).await, [Value::Null; 0], "{status}");
        set_status("enabled").await;
        let events = node.poll(&stream, json!({})).await;
        assert_eq!(events.len(), retained, "{status}");

        // Whether the stream was paused or disabled, it delivers new events once it is enabled
        // again.
        verify("again").await;
        let events = node.poll(&stream, json!({})).await;
        assert!(
            events.last().is_some_and(|last| is_verification_event(last, &stream, "again")),
            "{events:?}"
        );
        let ack: Vec<_> = events.iter().map(|claims| &claims["jti"]).collect();
        node.poll(&stream, json!({ "ack": ack })).await;
    }
    node.server.stop().await;
}

/// Reproduces the conformance module `openid-ssf-transmitter-stream-verification-long-poll`. Many
/// proxies abort a request after 30 s, so the node must respond earlier.
#[tokio::test(flavor = "multi_thread")]
async fn idle_long_poll_returns_before_proxies_time_out() {
    let node = Transmitter::start().await;
    let stream = node.create_stream(json!({})).await;
    let poll_path = url_path(&stream["delivery"]["endpoint_url"]);
    let request = json!({});
    let long_poll = node.send_as_receiver("POST", &poll_path, &request);
    let response = timeout(Duration::from_secs(29), long_poll).await.expect("in time");
    assert_eq!((response.status, response.json()), (200, json!({ "sets": {} })));
    node.server.stop().await;
}

/// Reproduces the conformance modules `openid-ssf-transmitter-stream-verification-push` and
/// `…-push-no-auth`.
#[tokio::test(flavor = "multi_thread")]
async fn verification_event_is_delivered_by_push() {
    let node = Transmitter::start().await;
    for authorization in [Some("Bearer suite"), None] {
        let (url, calls) = spawn_receiver(|_| Some(202)).await;
        let mut delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
        if let Some(header_value) = authorization {
            delivery["authorization_header"] = header_value.into();
        }
        let stream = node.create_stream(json!({ "delivery": delivery })).await;

        let request = json!({ "stream_id": stream["stream_id"], "state": "pushed" });
        assert_eq!(node.send_as_receiver("POST", VERIFY_PATH, &request).await.status, 204);
        wait_for_calls(&calls, |calls| {
            calls.iter().any(|call| is_verification_event(&call.claims, &stream, "pushed"))
        })
        .await;

        let head = first_call_headers(&calls);
        let header_value = head.iter().find_map(|line| line.strip_prefix("authorization: "));
        assert_eq!(header_value, authorization.map(str::to_lowercase).as_deref());
        for line in ["content-type: application/secevent+jwt", "accept: application/json"] {
            assert!(head.iter().any(|header| header == line), "{line} in {head:?}");
        }
        // Some firewalls reject requests without a `User-Agent`.
        assert!(head.iter().any(|header| header.starts_with("user-agent: jeton/")), "{head:?}");
    }
    node.server.stop().await;
}

fn first_call_headers(calls: &ReceivedCalls) -> Vec<String> {
    let calls = calls.lock().expect("not poisoned");
    calls[0].head.lines().map(str::to_owned).collect()
}

/// Returns whether the subject identifier has the format `iss_sub`, or the format `complex` with
/// only `iss_sub`, `opaque` and `jwt_id` members.
fn has_supported_subject_format(subject: &Value) -> bool {
    let is_simple = |member: &Value| match member["format"].as_str() {
        Some("iss_sub") => member["iss"].is_string() && member["sub"].is_string(),
        Some("opaque") => member["id"].is_string(),
        Some("jwt_id") => member["iss"].is_string() && member["jti"].is_string(),
        _ => false,
    };
    match subject["format"].as_str() {
        Some("complex") => {
            let mut members = subject.as_object().expect("an object").clone();
            members.remove("format");
            !members.is_empty() && members.values().all(is_simple)
        }
        format => format == Some("iss_sub") && is_simple(subject),
    }
}

/// Reproduces the conformance module `openid-ssf-transmitter-stream-caep-interop`.
#[tokio::test(flavor = "multi_thread")]
async fn events_conform_to_the_caep_interoperability_profile() {
    let node = Transmitter::start().await;
    let stream = node.create_stream(json!({})).await;

    // Cause the events that the node generates from revocations.
    let method_path = |method: &str| format!("/v1/{method}");
    let session = json!({ "session": "one", "subject": "alice" });
    node.call_as_server(&method_path("SessionService/CreateSession"), session).await;
    let end_request = json!({ "session": "one" });
    node.call_as_server(&method_path("SessionService/EndSession"), end_request).await;
    let revocations = [
        ("RevokeWhere", json!({ "subject": "alice" })),
        ("RevokeWhere", json!({ "client": "web" })),
        ("RevokeAccessToken", json!({ "jti": "7f3a", "client": "web" })),
        ("Suspend", json!({ "what": { "client": "web" } })),
    ];
    for (method, request) in revocations {
        node.call_as_server(&method_path(&format!("RevocationService/{method}")), request).await;
    }

    // Have the authorization server submit the events that the node can't derive from its own
    // revocations.
    let status =
        |now: &str, before: &str| json!({ "current_status": now, "previous_status": before });
    let mut compliance_change = status("not-compliant", "compliant");
    let device = json!({ "format": "opaque", "id": "laptop-7" });
    compliance_change["subject"] = json!({ "device": device });
    for (event, details) in [
        ("credential-change", json!({ "credential_type": "password", "change_type": "update" })),
        ("device-compliance-change", compliance_change),
        ("risk-level-change", json!({ "principal": "USER", "current_level": "HIGH" })),
        ("token-claims-change", json!({ "claims": { "role": "guest" } })),
        (
            "assurance-level-change",
            json!({ "namespace": "NIST-AAL", "current_level": "nist-aal2" }),
        ),
    ] {
        let signal = json!({ "subject": "alice", "event": event, "details": details.to_string() });
        node.call_as_server(&method_path("RevocationService/SendSignal"), signal).await;
    }

    let events = node.poll(&stream, json!({})).await;
    let mut received_types = BTreeSet::new();
    for claims in &events {
        let (kind, event) =
            claims["events"].as_object().expect("events").iter().next().expect("one");
        assert!(has_supported_subject_format(&claims["sub_id"]), "{claims}");
        let timestamp = event["event_timestamp"].as_u64().expect("seconds");
        assert!(timestamp.abs_diff(jsonwebtoken::get_current_timestamp()) < 60, "{claims}");
        let reason = event["reason_admin"].as_object().expect("a reason");
        assert!(!reason.is_empty() && reason.values().all(Value::is_string), "{claims}");
        received_types.insert(kind.as_str());
    }

    let advertised_types = string_set(&stream["events_delivered"])
        .into_iter()
        .filter(|event_type| event_type.starts_with(CAEP));
    assert_eq!(received_types, advertised_types.collect(), "every advertised type arrives");

    let compliance_change = events
        .iter()
        .find(|claims| claims["events"].to_string().contains("device-compliance-change"));
    let subject = &compliance_change.expect("the event of the device")["sub_id"];
    assert_eq!((&subject["device"], &subject["user"]["sub"]), (&device, &json!("alice")));
    node.server.stop().await;
}

#[tokio::test]
async fn receivers_token_is_judged_by_the_later_clock_after_a_step() {
    let node = Transmitter::start().await;
    let status_with_token = async |issued_at: u64, lifetime_s: u64| {
        let claims = json!({
            "aud": ISSUER, "scope": "ssf.read", "iat": issued_at, "exp": issued_at + lifetime_s,
        });
        let header = format!("Bearer {}", node.signer.sign(claims));
        send_authorized(&node.server, &header, "GET", STREAM_PATH, &Value::Null).await.status
    };
    let now = jsonwebtoken::get_current_timestamp();
    assert_eq!(status_with_token(now, 300).await, 200);
    assert_eq!(status_with_token(now + 600, 300).await, 401);

    #[allow(clippy::disallowed_methods, reason = "this file sets the test's clock offset")]
    std::fs::write(node.keys_dir.path().join(CLOCK_OFFSET_FILE), "600000").expect("written");
    let acceptance = async {
        while status_with_token(now + 600, 300).await != 200 {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, acceptance).await.expect("a fresh token is accepted");
    assert_eq!(status_with_token(now, 300).await, 401, "it has expired on the host's clock");
    node.server.stop().await;
}
