//! The checks of the OpenID Foundation's conformance suite for transmitters of Shared Signals: its
//! plans `openid-ssf-transmitter-test-plan` and `openid-ssf-transmitter-caep-test-plan`, with OAuth
//! tokens. Each test names the modules that it repeats.

use std::collections::BTreeSet;
use std::time::Duration;

use jeton_wire::pb::admin_v1 as admin;
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::receivers::{known, show};
use crate::rig::{Rig, config};
use crate::signals::{Calls, ISSUER, STREAM, part, receive_all, start, until};
use crate::signed::{Signer, published};
use crate::web::{Answer, get};

const STATUS: &str = "/t/acme/ssf/status";
const VERIFY: &str = "/t/acme/ssf/verify";
const CAEP: &str = "https://schemas.openid.net/secevent/caep/event-type/";
const VERIFICATION: &str = "https://schemas.openid.net/secevent/ssf/event-type/verification";

/// A node that authenticates receivers by OAuth token, and all other callers by API key.
struct Transmitter {
    rig: Rig,
    signer: Signer,
    /// The `Authorization` header of the authorization server, which is also the operator.
    server: String,
    _beside: TempDir,
}

impl Transmitter {
    async fn start() -> Self {
        let rig = start().await;
        let roles = [admin::Role::Operator, admin::Role::AuthServer];
        let grants = roles.map(|role| admin::Grant { role: role.into(), tenant: String::new() });
        let key = known(&rig, "server", 1, grants.to_vec()).await;
        let dir = rig.stop().await;
        let signer = Signer::new("1", Algorithm::ES256);
        let (keys, beside) = published(&[&signer], None);
        let mut config = config(dir.path());
        config.receiver_hosts = vec!["127.0.0.1:*".to_owned()];
        (config.access_control, config.access_token_keys) = (true, keys);
        let server = format!("Bearer {}", key.reveal());
        let rig = Rig::start_as(dir, config, Some(key)).await;
        Self { rig, signer, server, _beside: beside }
    }

    fn token(&self, scope: &str) -> String {
        let claims = json!({
            "aud": ISSUER, "client_id": "suite", "sub": "suite", "scope": scope, "jti": scope,
        });
        format!("Bearer {}", self.signer.sign(claims))
    }

    /// Sends a request as the conformance suite, with a token that has the `ssf.manage` scope.
    async fn ask(&self, method: &str, path: &str, body: &Value) -> Answer {
        show(&self.rig, &self.token("ssf.manage"), method, path, body).await
    }

    async fn create(&self, asked: Value) -> Value {
        let made = self.ask("POST", STREAM, &asked).await;
        assert_eq!(made.status, 201, "{made:?}");
        made.json()
    }

    /// Calls the API as the authorization server, and asserts that the call succeeds.
    async fn happens(&self, path: &str, mut body: Value) {
        body["tenant"] = "acme".into();
        let answer = show(&self.rig, &self.server, "POST", path, &body).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        assert!(answer.json().get("refusal").is_none_or(Value::is_null), "{path}: {answer:?}");
    }

    /// Polls the stream, validates each event as the suite does, and returns the events' claims.
    async fn poll(&self, stream: &Value, mut body: Value) -> Vec<Value> {
        body["returnImmediately"] = true.into();
        let answer = self.ask("POST", &path_of(&stream["delivery"]["endpoint_url"]), &body).await;
        assert_eq!(answer.header("content-type"), Some("application/json"));
        let answer = answer.json();
        assert!(answer.get("moreAvailable").is_none_or(Value::is_boolean));
        let mut all = Vec::new();
        for (jti, token) in answer["sets"].as_object().expect("sets") {
            let claims = self.check(token.as_str().expect("text"), stream).await;
            assert_eq!(claims["jti"], *jti);
            all.push(claims);
        }
        all
    }

    /// Verifies an event's signature and the claims common to all events, and returns its claims.
    async fn check(&self, token: &str, stream: &Value) -> Value {
        let keys: JwkSet =
            serde_json::from_value(get(self.rig.addr, "/t/acme/jwks.json").await.json())
                .expect("keys");
        let header = part(token, 0);
        assert_eq!((&header["typ"], &header["alg"]), (&json!("secevent+jwt"), &json!("RS256")));
        let key = keys.find(header["kid"].as_str().expect("a name")).expect("a published key");
        let mut wanted = Validation::new(Algorithm::RS256);
        wanted.required_spec_claims.clear();
        wanted.set_issuer(&[stream["iss"].as_str().expect("an issuer")]);
        wanted.set_audience(&[stream["aud"].as_str().expect("an audience")]);
        let key = DecodingKey::from_jwk(key).expect("a key");
        let claims = decode::<Value>(token, &key, &wanted).expect("a genuine token").claims;
        assert!(claims.get("sub").is_none() && claims.get("exp").is_none(), "{claims}");
        assert_eq!(claims["events"].as_object().expect("events").len(), 1);
        assert!(claims["iat"].as_u64() <= Some(jsonwebtoken::get_current_timestamp()));
        assert!(claims.get("txn").is_none_or(Value::is_string));
        claims
    }
}

fn path_of(url: &Value) -> String {
    let url = url.as_str().expect("a URL");
    url.strip_prefix("https://jeton.example").expect("this node's").to_owned()
}

fn texts(all: &Value) -> BTreeSet<&str> {
    all.as_array().expect("a list").iter().filter_map(Value::as_str).collect()
}

/// Returns whether `claims` is the stream's verification event for `state`.
fn verifies(claims: &Value, stream: &Value, state: &str) -> bool {
    let subject = json!({ "format": "opaque", "id": stream["stream_id"] });
    claims["sub_id"] == subject && claims["events"][VERIFICATION]["state"] == state
}

/// `openid-ssf-transmitter-metadata`.
#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_has_what_receivers_need() {
    let rig = start().await;
    let metadata = get(rig.addr, "/.well-known/ssf-configuration/acme").await.json();
    assert_eq!((&metadata["issuer"], &metadata["spec_version"]), (&json!(ISSUER), &json!("1_0")));
    for name in ["jwks_uri", "configuration_endpoint", "status_endpoint", "verification_endpoint"] {
        assert!(metadata[name].as_str().is_some_and(|url| url.starts_with("https://")), "{name}");
    }
    let schemes = metadata["authorization_schemes"].as_array().expect("schemes");
    assert!(schemes.contains(&json!({ "spec_urn": "urn:ietf:rfc:6749" })));
    assert_eq!(metadata["default_subjects"], "ALL");
    let methods = texts(&metadata["delivery_methods_supported"]);
    assert!(methods.contains("urn:ietf:rfc:8935") && methods.contains("urn:ietf:rfc:8936"));
    let members = texts(&metadata["critical_subject_members"]);
    assert_eq!(members, BTreeSet::from(["application", "device", "session"]));
    let keys = get(rig.addr, &path_of(&metadata["jwks_uri"])).await.json();
    for key in keys["keys"].as_array().expect("keys") {
        assert_eq!((&key["kty"], &key["use"]), (&json!("RSA"), &json!("sig")));
        assert!(key["kid"].is_string() && key.get("d").is_none());
        assert!(key["n"].as_str().is_some_and(|n| n.len() >= 256 * 4 / 3), "2,048 bits");
    }
    rig.stop().await;
}

/// `openid-ssf-stream-control-happy-path`, `…-create-stream-without-delivery`,
/// `…-create-stream-with-duplicate-config`, `…-poll-endpoint-url-unique-per-stream`.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_what_its_receiver_wants() {
    let node = Transmitter::start().await;
    let wanted = ["session-revoked", "credential-change", "device-compliance-change"];
    let wanted = wanted.map(|event| format!("{CAEP}{event}"));
    let mut asked = wanted.to_vec();
    asked.push("https://schemas.openid.net/secevent/suite/event-type/unknown".to_owned());
    let made = node.create(json!({ "description": "suite", "events_requested": asked })).await;
    assert_eq!((&made["iss"], &made["aud"]), (&json!(ISSUER), &json!("suite")));
    assert_eq!(made["delivery"]["method"], "urn:ietf:rfc:8936");
    let wanted = BTreeSet::from(wanted.each_ref().map(String::as_str));
    assert_eq!(texts(&made["events_delivered"]), wanted, "no unknown one");
    assert!(texts(&made["events_supported"]).is_superset(&wanted));

    let id = made["stream_id"].clone();
    let path = format!("{STREAM}?stream_id={}", id.as_str().expect("a name"));
    let read = async || node.ask("GET", &path, &Value::Null).await.json();
    assert_eq!(read().await, made);
    let change = json!({ "stream_id": id, "description": "changed" });
    let changed = node.ask("PATCH", STREAM, &change).await;
    assert_eq!((changed.status, &changed.json()), (200, &read().await));
    assert_eq!(changed.json()["description"], "changed");
    assert_eq!(changed.json()["events_delivered"], made["events_delivered"], "left alone");
    let revoked = json!([format!("{CAEP}session-revoked")]);
    let (url, _calls) = receive_all(|_| Some(202)).await;
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    let replace = json!({ "stream_id": id, "events_requested": revoked, "delivery": delivery });
    let replaced = node.ask("PUT", STREAM, &replace).await;
    assert_eq!((replaced.status, &replaced.json()), (200, &read().await));
    let replaced = replaced.json();
    assert_eq!((replaced.get("description"), &replaced["delivery"]), (None, &delivery));
    assert_eq!(
        (&replaced["events_requested"], &replaced["events_delivered"]),
        (&revoked, &revoked)
    );

    let other = node.create(json!({})).await;
    assert_ne!(other["delivery"]["endpoint_url"], made["delivery"]["endpoint_url"]);
    let all = node.ask("GET", STREAM, &Value::Null).await.json();
    assert!(all.as_array().expect("streams").contains(&other), "{all}");
    for status in ["paused", "disabled", "enabled"] {
        let set = json!({ "stream_id": id, "status": status, "reason": "suite" });
        let set = node.ask("POST", STATUS, &set).await;
        assert_eq!((set.status, &set.json()["status"]), (200, &json!(status)));
        let path = path.replace(STREAM, STATUS);
        assert_eq!(node.ask("GET", &path, &Value::Null).await.json(), set.json());
    }
    assert_eq!(node.ask("DELETE", &path, &Value::Null).await.status, 204);
    node.rig.stop().await;
}

/// `openid-ssf-stream-control-error-…`, `openid-ssf-transmitter-stream-verification-error-…`,
/// `openid-ssf-transmitter-poll-endpoint-authorization`.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_requests_get_the_status_that_the_text_demands() {
    let node = Transmitter::start().await;
    let stream = node.create(json!({})).await;
    let id = stream["stream_id"].as_str().expect("a name");
    let of = |path: &str, id: &str| format!("{path}?stream_id={id}");
    let poll = path_of(&stream["delivery"]["endpoint_url"]);
    let named = |id: &str| json!({ "stream_id": id, "status": "enabled" });
    let calls = |id: &str| {
        [
            ("GET", of(STREAM, id), Value::Null),
            ("PATCH", STREAM.to_owned(), json!({ "stream_id": id })),
            ("PUT", STREAM.to_owned(), json!({ "stream_id": id })),
            ("DELETE", of(STREAM, id), Value::Null),
            ("GET", of(STATUS, id), Value::Null),
            ("POST", STATUS.to_owned(), named(id)),
            ("POST", VERIFY.to_owned(), json!({ "stream_id": id })),
        ]
    };
    let more = [("POST", STREAM.to_owned(), json!({})), ("POST", poll, json!({}))];
    let challenge = |answer: &Answer| {
        let header = answer.header("www-authenticate").unwrap_or_default().to_owned();
        (answer.status, header)
    };
    for (method, path, body) in calls(id).into_iter().chain(more) {
        // A caller without a token gets no error code.
        let bare = show(&node.rig, "", method, &path, &body).await;
        assert_eq!(challenge(&bare).0, 401, "{method} {path}: {bare:?}");
        for token in ["Bearer invalid", "Bearer e30.e30.e30"] {
            let answer = show(&node.rig, token, method, &path, &body).await;
            let want = (401, "Bearer error=\"invalid_token\"".to_owned());
            assert_eq!(challenge(&answer), want, "{method} {path}: {answer:?}");
        }
    }
    let token = node.token("ssf.manage").replace("Bearer ", "");
    let query = format!("{}&access_token={token}", of(STREAM, id));
    let headers = [("Content-Type", "application/json")];
    let answer = crate::web::request(node.rig.addr, "GET", &query, &headers, b"").await;
    assert_eq!(challenge(&answer), (401, "Bearer".to_owned()), "a token in the URL is none");
    let answer = show(&node.rig, &node.token("ssf.read"), "POST", STREAM, &json!({})).await;
    assert_eq!(challenge(&answer), (403, "Bearer error=\"insufficient_scope\"".to_owned()));

    let manages = node.token("ssf.manage");
    for (method, path) in
        [("POST", STREAM), ("PATCH", STREAM), ("PUT", STREAM), ("POST", STATUS), ("POST", VERIFY)]
    {
        for broken in [";{ broken", "{\"stream_id\": "] {
            let headers = [headers[0], ("Authorization", &*manages)];
            let answer =
                crate::web::request(node.rig.addr, method, path, &headers, broken.as_bytes()).await;
            assert_eq!(answer.status, 400, "{method} {path} {broken}: {answer:?}");
        }
    }
    let path = of(STREAM, id);
    assert_eq!(node.ask("DELETE", &path, &Value::Null).await.status, 204);
    for (method, path, body) in calls(id) {
        let answer = node.ask(method, &path, &body).await;
        assert_eq!(answer.status, 404, "{method} {path}: {answer:?}");
    }
    node.rig.stop().await;
}

/// `openid-ssf-transmitter-stream-verification-poll-only`, `…-poll-and-ack`, `…-ack-only`,
/// `…-set-errs`, `openid-ssf-transmitter-paused-stream-holds-events`,
/// `…-disabled-stream-drops-events`.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_verified_by_polls() {
    let node = Transmitter::start().await;
    let stream = node.create(json!({})).await;
    let verify = async |state: &str| {
        let asked = json!({ "stream_id": stream["stream_id"], "state": state });
        assert_eq!(node.ask("POST", VERIFY, &asked).await.status, 204);
    };
    verify("one").await;
    let first = node.poll(&stream, json!({ "maxEvents": 10 })).await;
    assert!(first.len() == 1 && verifies(&first[0], &stream, "one"), "{first:?}");
    verify("two").await;
    let ack = json!({ "maxEvents": 10, "ack": [first[0]["jti"]] });
    let second = node.poll(&stream, ack).await;
    assert!(second.len() == 1 && verifies(&second[0], &stream, "two"), "{second:?}");
    let ack = json!({ "maxEvents": 0, "ack": [second[0]["jti"]] });
    assert_eq!(node.poll(&stream, ack).await, [Value::Null; 0]);
    verify("three").await;
    let third = node.poll(&stream, json!({})).await;
    let jti = third[0]["jti"].as_str().expect("a name");
    let errors = json!({ jti: { "err": "authentication_failed", "description": "suite" } });
    let events = node.poll(&stream, json!({ "maxEvents": 0, "setErrs": errors })).await;
    assert_eq!(events, [Value::Null; 0]);
    node.poll(&stream, json!({ "ack": [jti] })).await;

    let set = async |status: &str| {
        let asked = json!({ "stream_id": stream["stream_id"], "status": status });
        assert_eq!(node.ask("POST", STATUS, &asked).await.status, 200);
    };
    for (status, held) in [("paused", 1), ("disabled", 0)] {
        set(status).await;
        verify(status).await;
        assert_eq!(node.poll(&stream, json!({})).await, [Value::Null; 0], "{status}");
        set("enabled").await;
        let events = node.poll(&stream, json!({})).await;
        assert_eq!(events.len(), held, "{status}");
        verify("again").await;
        let events = node.poll(&stream, json!({})).await;
        assert!(events.last().is_some_and(|last| verifies(last, &stream, "again")), "{events:?}");
        let ack: Vec<_> = events.iter().map(|claims| &claims["jti"]).collect();
        node.poll(&stream, json!({ "ack": ack })).await;
    }
    node.rig.stop().await;
}

/// `openid-ssf-transmitter-stream-verification-long-poll`. Many proxies end a call after 30 s.
#[tokio::test(flavor = "multi_thread")]
async fn a_poll_without_events_ends_before_proxies_end_it() {
    let node = Transmitter::start().await;
    let stream = node.create(json!({})).await;
    let poll = path_of(&stream["delivery"]["endpoint_url"]);
    let asked = json!({});
    let answered = node.ask("POST", &poll, &asked);
    let answer = timeout(Duration::from_secs(29), answered).await.expect("in time");
    assert_eq!((answer.status, answer.json()), (200, json!({ "sets": {} })));
    node.rig.stop().await;
}

/// `openid-ssf-transmitter-stream-verification-push`, `…-push-no-auth`.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_verified_by_a_push() {
    let node = Transmitter::start().await;
    for authorization in [Some("Bearer suite"), None] {
        let (url, calls) = receive_all(|_| Some(202)).await;
        let mut delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
        if let Some(shown) = authorization {
            delivery["authorization_header"] = shown.into();
        }
        let stream = node.create(json!({ "delivery": delivery })).await;
        let asked = json!({ "stream_id": stream["stream_id"], "state": "pushed" });
        assert_eq!(node.ask("POST", VERIFY, &asked).await.status, 204);
        until(&calls, |calls| calls.iter().any(|got| verifies(&got.claims, &stream, "pushed")))
            .await;
        let head = head_of(&calls);
        let shown = head.iter().find_map(|line| line.strip_prefix("authorization: "));
        assert_eq!(shown, authorization.map(str::to_lowercase).as_deref());
        for line in ["content-type: application/secevent+jwt", "accept: application/json"] {
            assert!(head.iter().any(|it| it == line), "{line} in {head:?}");
        }
        // Some firewalls reject requests without a `User-Agent`.
        assert!(head.iter().any(|it| it.starts_with("user-agent: jeton/")), "{head:?}");
    }
    node.rig.stop().await;
}

fn head_of(calls: &Calls) -> Vec<String> {
    let calls = calls.lock().expect("nobody panics");
    calls[0].head.lines().map(str::to_owned).collect()
}

/// Returns whether `subject` is a user, or a complex subject whose members are all simple.
fn is_known_subject(subject: &Value) -> bool {
    let is_simple = |it: &Value| match it["format"].as_str() {
        Some("iss_sub") => it["iss"].is_string() && it["sub"].is_string(),
        Some("opaque") => it["id"].is_string(),
        Some("jwt_id") => it["iss"].is_string() && it["jti"].is_string(),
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

/// `openid-ssf-transmitter-stream-caep-interop`.
#[tokio::test(flavor = "multi_thread")]
async fn events_are_as_the_interoperability_profile_wants_them() {
    let node = Transmitter::start().await;
    let stream = node.create(json!({})).await;
    let service = |method: &str| format!("/v1/{method}");
    let session = json!({ "session": "one", "subject": "alice" });
    node.happens(&service("SessionService/CreateSession"), session).await;
    let ended = json!({ "session": "one" });
    node.happens(&service("SessionService/EndSession"), ended).await;
    let revocations = [
        ("RevokeWhere", json!({ "subject": "alice" })),
        ("RevokeWhere", json!({ "client": "web" })),
        ("RevokeAccessToken", json!({ "jti": "7f3a", "client": "web" })),
        ("Suspend", json!({ "what": { "client": "web" } })),
    ];
    for (method, asked) in revocations {
        node.happens(&service(&format!("RevocationService/{method}")), asked).await;
    }
    let status =
        |now: &str, before: &str| json!({ "current_status": now, "previous_status": before });
    let mut lost = status("not-compliant", "compliant");
    let device = json!({ "format": "opaque", "id": "laptop-7" });
    lost["subject"] = json!({ "device": device });
    for (event, details) in [
        ("credential-change", json!({ "credential_type": "password", "change_type": "update" })),
        ("device-compliance-change", lost),
        ("risk-level-change", json!({ "principal": "USER", "current_level": "HIGH" })),
        ("token-claims-change", json!({ "claims": { "role": "guest" } })),
        (
            "assurance-level-change",
            json!({ "namespace": "NIST-AAL", "current_level": "nist-aal2" }),
        ),
    ] {
        let signal = json!({ "subject": "alice", "event": event, "details": details.to_string() });
        node.happens(&service("RevocationService/SendSignal"), signal).await;
    }

    let all = node.poll(&stream, json!({})).await;
    let mut seen = BTreeSet::new();
    for claims in &all {
        let (kind, event) =
            claims["events"].as_object().expect("events").iter().next().expect("one");
        assert!(is_known_subject(&claims["sub_id"]), "{claims}");
        let at = event["event_timestamp"].as_u64().expect("seconds");
        assert!(at.abs_diff(jsonwebtoken::get_current_timestamp()) < 60, "{claims}");
        let reason = event["reason_admin"].as_object().expect("a reason");
        assert!(!reason.is_empty() && reason.values().all(Value::is_string), "{claims}");
        seen.insert(kind.as_str());
    }
    let caep = texts(&stream["events_delivered"]).into_iter().filter(|it| it.starts_with(CAEP));
    assert_eq!(seen, caep.collect(), "all that it has promised");
    let lost = all.iter().find(|it| it["events"].to_string().contains("device-compliance-change"));
    let subject = &lost.expect("the event of the device")["sub_id"];
    assert_eq!((&subject["device"], &subject["user"]["sub"]), (&device, &json!("alice")));
    node.rig.stop().await;
}
