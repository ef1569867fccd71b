//! Tests compatibility with third-party event receivers, as their documentation describes them, and
//! with callers that end all logins of a user.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_client::{ApiKey, SeededEntropy};
use jeton_harness::caller::Call;
use jeton_harness::pki::Pki;
use jeton_pki::{Authority, Purpose};
use jeton_server::config::{ClientKind, Config, GatewayClient, Reach};
use jeton_server::offline::{self, Restore};
use jeton_tls::{Callers, ClientTls, Dial, Files, Mode, Oldest, Port};
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::access_service_client::AccessServiceClient;
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::codegen::Service as _;

use crate::oauth::{API, INTROSPECT, OPS, REVOKE, WEB, with_clients};
use crate::rig::{PATIENCE, Rig, config, soon};
use crate::signals::{
    Got, ISSUER, STREAM, ask, done, end, part, receive_all, start, start_in, until,
};
use crate::signed::{Signer, published};
use crate::web::{Answer, call, get, request, written};

const SESSION_REVOKED: &str = "https://schemas.openid.net/secevent/caep/event-type/session-revoked";
pub const GLOBAL: &str = "/t/acme/oauth2/global-token-revocation";
const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Sends a JSON request with this `Authorization` header.
pub async fn show(rig: &Rig, proof: &str, method: &str, path: &str, body: &Value) -> Answer {
    let headers = [JSON, ("Authorization", proof)];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    request(rig.addr, method, path, &headers, body.as_bytes()).await
}

/// Whether SGNL's library can read a subject. It knows few formats, and looks for `issuer` in
/// `iss_sub`.
fn is_read_by_sgnl(subject: &Value) -> bool {
    match subject["format"].as_str() {
        Some("opaque") => subject["id"].is_string(),
        Some("iss_sub") => subject["issuer"].is_string(),
        Some("complex") => {
            let mut members = subject.as_object().expect("one").iter();
            members.all(|(name, member)| name == "format" || is_read_by_sgnl(member))
        }
        _ => false,
    }
}

/// Sends the same requests as SGNL's library `caep.dev/ssfreceiver`, and parses responses and
/// events as that library does.
#[tokio::test(flavor = "multi_thread")]
async fn the_library_of_sgnl_reads_any_backlog() {
    // The library accepts only a map of string maps.
    type Read = HashMap<String, BTreeMap<String, String>>;
    let rig = start().await;
    let wanted = json!({
        "delivery": { "method": "urn:ietf:rfc:8936", "endpoint_url": "" },
        "events_requested": [SESSION_REVOKED], "description": "SGNL",
    });
    let made = ask(&rig, "POST", STREAM, &wanted).await;
    assert_eq!(made.status, 201, "{made:?}");
    let made = made.json();
    let id = made["stream_id"].as_str().expect("a name");
    let opaque = json!({ "tenant": "acme", "id": id, "opaqueSubjects": true });
    done(&rig, "/admin/v1/SignalService/SetStream", json!({ "stream": opaque })).await;
    let poll = async |ack: Value| {
        let asked = json!({ "stream_id": id, "ack": ack, "returnImmediately": true });
        let answer = ask(&rig, "POST", &format!("/t/acme/ssf/poll/{id}"), &asked).await;
        let mut answer: Read = serde_json::from_str(&answer.body).expect("as it reads them");
        let sets = answer.remove("sets").expect("events");
        for subject in sets.values().map(|token| part(token, 1)["sub_id"].take()) {
            assert!(is_read_by_sgnl(&subject), "{subject}");
        }
        sets
    };
    let verify = json!({ "stream_id": id, "state": "" });
    assert_eq!(ask(&rig, "POST", "/t/acme/ssf/verify", &verify).await.status, 204);
    let verified = poll(Value::Null).await;
    assert_eq!(verified.len(), 1);
    assert_eq!(poll(json!([verified.keys().next()])).await.len(), 0);
    let token = json!({ "tenant": "acme", "jti": "t", "client": "web" });
    done(&rig, "/v1/RevocationService/RevokeAccessToken", token).await;
    let user = json!({ "tenant": "acme", "subject": "carol" });
    done(&rig, "/v1/RevocationService/RevokeWhere", user).await;
    let both = poll(Value::Null).await;
    assert_eq!(both.len(), 2);
    let carol = both.values().map(|token| part(token, 1)).next_back().expect("hers is newer");
    assert_eq!(carol["sub_id"], json!({ "format": "opaque", "id": "carol" }));
    assert_eq!(carol["events"][SESSION_REVOKED]["subject"]["user"], carol["sub_id"]);
    assert_eq!(poll(json!(both.keys().collect::<Vec<_>>())).await.len(), 0);

    for user in ["alice", "bob"] {
        for number in 0..61 {
            let session = format!("{user}{number}");
            let new = json!({ "tenant": "acme", "session": session, "subject": user });
            done(&rig, "/v1/SessionService/CreateSession", new).await;
        }
        let cut =
            json!({ "tenant": "acme", "subject": user, "exceptSessions": [format!("{user}0")] });
        done(&rig, "/v1/RevocationService/RevokeWhere", cut).await;
    }
    let first = poll(Value::Null).await;
    assert_eq!(first.len(), 100, "there are more");
    // The receiver acknowledges all events except the first.
    let ack: Vec<_> = first.keys().skip(1).collect();
    let rest = poll(json!(ack)).await;
    assert_eq!((rest.len(), rest.keys().next()), (21, first.keys().next()));
    assert_eq!(poll(json!(rest.keys().collect::<Vec<_>>())).await.len(), 0);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn apple_and_okta_find_what_they_read() {
    let rig = start().await;
    let (url, calls) = receive_all(|claims| {
        let is_refused = claims["sub_id"]["sub"] == "bob";
        Some(if is_refused { 400 } else { 202 })
    })
    .await;
    // Apple names the method of an older draft and its own audience, and sends them back.
    let method = "https://schemas.openid.net/secevent/risc/delivery-method/push";
    let wanted = json!({
        "aud": ["https://federation.apple.example"], "format": "iss_sub",
        "delivery": { "method": method, "endpoint_url": url },
        "events_requested": [SESSION_REVOKED],
    });
    let made = ask(&rig, "POST", STREAM, &wanted).await;
    assert_eq!(made.status, 201, "{made:?}");
    let mut made = made.json();
    assert_eq!((&made["delivery"]["method"], &made["aud"]), (&json!(method), &wanted["aud"][0]));
    made["aud"] = wanted["aud"].clone();
    assert_eq!(ask(&rig, "PUT", STREAM, &made).await.status, 200);
    let verify = json!({ "stream_id": made["stream_id"], "state": "so" });
    assert_eq!(ask(&rig, "POST", "/t/acme/ssf/verify", &verify).await.status, 204);
    until(&calls, |calls| calls.iter().any(|got| got.claims.to_string().contains("\"so\""))).await;

    // Bob's event is refused and retried later, without delaying Carol's.
    for user in ["bob", "carol", "alice"] {
        let all = json!({ "tenant": "acme", "subject": user });
        done(&rig, "/v1/RevocationService/RevokeWhere", all).await;
    }
    let of = |calls: &[Got], user: &str| {
        let mut calls = calls.iter().map(|got| &got.claims);
        calls.find(|claims| claims["sub_id"]["sub"] == user).cloned()
    };
    until(&calls, |calls| ["bob", "carol", "alice"].iter().all(|it| of(calls, it).is_some())).await;
    let claims = of(&calls.lock().expect("nobody panics"), "alice").expect("her event");
    assert_eq!(claims["aud"], wanted["aud"][0]);
    // Okta's API description requires both of these within the event.
    let event = &claims["events"][SESSION_REVOKED];
    let alice = json!({ "format": "iss_sub", "iss": ISSUER, "sub": "alice" });
    assert_eq!((&event["subject"]["user"], &claims["sub_id"]), (&alice, &alice));
    assert!(event["event_timestamp"].is_u64(), "{event}");
    rig.stop().await;
}

/// Creates an identity with these grants, and returns its API key.
pub async fn known(rig: &Rig, name: &str, number: u64, grants: Vec<admin::Grant>) -> ApiKey {
    let key = ApiKey::random(&SeededEntropy::new(number)).expect("a key");
    let sha256 = key.hash().0.to_vec().into();
    let keys = vec![admin::ApiKey { sha256, ..admin::ApiKey::default() }];
    let identity =
        Some(admin::Identity { name: name.to_owned(), keys, grants, ..admin::Identity::default() });
    let mut access = AccessServiceClient::new(rig.channel.clone());
    let set = soon(admin::SetIdentityRequest { identity });
    access.set_identity(set).await.expect("an identity");
    key
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receivers_token_or_key_opens_streams_and_nothing_else() {
    let rig = start().await;
    let may = |role: admin::Role| admin::Grant { role: role.into(), tenant: String::new() };
    let roles = vec![may(admin::Role::Operator), may(admin::Role::AuthServer)];
    let operator = known(&rig, "ops", 1, roles).await;
    let ops = format!("Bearer {}", operator.reveal());
    let mail = format!("Bearer {}", known(&rig, "mail", 2, Vec::new()).await.reveal());
    let stranger = format!("Bearer {}", known(&rig, "stranger", 3, Vec::new()).await.reveal());
    let own = json!({ "tenant": "acme", "id": "mails", "poll": true, "owner": "mail" });
    done(&rig, "/admin/v1/SignalService/SetStream", json!({ "stream": own })).await;
    let dir = rig.stop().await;
    let signer = Signer::new("1", Algorithm::ES256);
    let (keys, _beside) = published(&[&signer], None);
    let mut config = config(dir.path());
    config.access_control = true;
    config.access_token_keys = keys;
    let rig = Rig::start_as(dir, config, Some(operator)).await;

    let token = |claims: Value| {
        let mut all = json!({ "aud": ISSUER, "client_id": "siem" });
        all.as_object_mut().expect("one").extend(claims.as_object().expect("one").clone());
        format!("Bearer {}", signer.sign(all))
    };
    let manages = token(json!({ "scope": "openid ssf.manage", "jti": "1" }));
    let made = show(&rig, &manages, "POST", STREAM, &json!({})).await;
    assert_eq!((made.status, &made.json()["aud"]), (201, &json!("siem")), "{made:?}");
    let reads = token(json!({ "scope": "ssf.read", "jti": "2" }));
    let all = show(&rig, &reads, "GET", STREAM, &Value::Null).await.json();
    assert_eq!(all.as_array().expect("streams").len(), 1, "its own: {all}");
    for (proof, method, path, status, why) in [
        (&reads, "POST", STREAM, 403, "insufficient_scope"),
        (&token(json!({ "scope": "read", "jti": "3" })), "GET", STREAM, 403, "insufficient_scope"),
        (
            &token(json!({ "aud": "https://other", "jti": "4" })),
            "GET",
            STREAM,
            401,
            "invalid_token",
        ),
        (&manages, "GET", "/metrics", 401, ""),
        (&manages, "POST", "/v1/RevocationService/CheckAccess", 401, ""),
        (&mail, "POST", "/v1/RevocationService/CheckAccess", 403, "insufficient_scope"),
        (&stranger, "GET", STREAM, 403, "insufficient_scope"),
        // An owner may read its stream, but not reconfigure it.
        (&mail, "POST", STREAM, 403, "insufficient_scope"),
    ] {
        let answer = show(&rig, proof, method, path, &json!({ "tenant": "acme" })).await;
        let challenge = answer.header("www-authenticate").unwrap_or_default();
        assert!(answer.status == status && challenge.contains(why), "{method} {path} {answer:?}");
    }
    let all = show(&rig, &mail, "GET", STREAM, &Value::Null).await.json();
    assert_eq!(all[0]["stream_id"], "mails", "an owner needs no role: {all}");

    // Any web page can make a browser send such a body.
    let headers = [("Origin", "https://evil.example"), ("Authorization", &*manages)];
    let body = json!({ "stream_id": "mails", "status": "disabled" }).to_string();
    let answer = request(rig.addr, "POST", "/t/acme/ssf/status", &headers, body.as_bytes()).await;
    assert_eq!(answer.status, 415, "{answer:?}");
    assert_eq!(request(rig.addr, "POST", STREAM, &headers, b"").await.status, 415, "or none");

    let waits = json!({ "returnImmediately": false });
    let (polled, ()) =
        tokio::join!(show(&rig, &mail, "POST", "/t/acme/ssf/poll/mails", &waits), async {
            // Meanwhile the poll begins to wait.
            show(&rig, &mail, "GET", STREAM, &Value::Null).await;
            let gone = json!({ "name": "mail", "version": "1" });
            let cut = json!({ "tenant": "acme", "subject": "alice" });
            for (path, body) in [
                ("/admin/v1/AccessService/RemoveIdentity", gone),
                ("/v1/RevocationService/RevokeWhere", cut),
            ] {
                let answer = show(&rig, &ops, "POST", path, &body).await;
                assert_eq!(answer.status, 200, "{answer:?}");
            }
        });
    assert_eq!(polled.status, 401, "its key was removed before the event: {polled:?}");
    rig.stop().await;
}

/// Starts a node with an issuer and a `private_key_jwt` client.
async fn start_with_signer(signer: &Signer) -> (Rig, TempDir) {
    let (keys, beside) = published(&[signer], None);
    let dir = tempfile::tempdir().expect("a directory");
    let config = with_signing_client(dir.path(), &keys[0].file);
    (start_in(dir, config).await, beside)
}

fn with_signing_client(dir: &Path, keys: &Path) -> Config {
    let mut config = with_clients(config(dir));
    config.gateway_clients.push(signing_client("okta", keys));
    config
}

pub fn signing_client(id: &str, keys: &Path) -> GatewayClient {
    GatewayClient {
        id: id.to_owned(),
        tenant: "acme".to_owned(),
        kind: ClientKind::Confidential,
        secret_sha256: None,
        revoke: Reach::Any,
        introspect: Reach::Any,
        access_token_kind: None,
        keys: Some(keys.to_owned()),
        certificate: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_identity_provider_ends_all_logins_of_a_user() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (rig, _beside) = start_with_signer(&signer).await;
    for (user, session) in [("alice@acme.example", "one"), ("bob", "two"), ("bob", "three")] {
        let new = json!({ "tenant": "acme", "session": session, "subject": user });
        done(&rig, "/v1/SessionService/CreateSession", new).await;
    }
    let active = async |subject: &str| {
        let asked = json!({ "tenant": "acme", "subject": subject });
        let all = done(&rig, "/v1/SessionService/ListSessions", asked).await;
        all["page"]["sessions"].as_array().expect("sessions").len()
    };
    let proof = |jti: &str, aud: &str| {
        let claims = json!({ "iss": "https://acme.okta.example", "sub": "okta", "jti": jti,
                             "aud": aud, "client_id": null, "scope": null });
        format!("Bearer {}", signer.sign(claims))
    };
    // Okta sends the user as `subject`, the draft wants `sub_id`.
    let alice = json!({ "subject": { "format": "email", "email": "alice@acme.example" } });
    let here = format!("https://jeton.example{GLOBAL}");
    let first = proof("1", &here);
    assert_eq!(show(&rig, &first, "POST", GLOBAL, &alice).await.status, 204);
    assert_eq!((active("alice@acme.example").await, active("bob").await), (0, 2));
    let bob = json!({ "sub_id": { "format": "iss_sub", "iss": ISSUER, "sub": "bob" } });
    for (proof, body, status, words) in [
        (&*first, &bob, 401, "was used before"),
        (&*proof("2", "https://elsewhere.example"), &bob, 401, "another server"),
        ("Basic eDp5", &bob, 401, "authentication failed"),
        ("", &bob, 401, ""),
        (WEB, &bob, 403, "may not revoke the tokens of others"),
        (OPS, &json!({ "sub_id": { "format": "phone_number" } }), 400, "must name a user"),
        (OPS, &json!({ "sub_id": { "format": "opaque", "id": "" } }), 400, "must name a user"),
    ] {
        let answer = show(&rig, proof, "POST", GLOBAL, body).await;
        assert!(answer.status == status && answer.body.contains(words), "{words}: {answer:?}");
    }
    assert_eq!(active("bob").await, 2);
    assert_eq!(show(&rig, OPS, "POST", GLOBAL, &bob).await.status, 204);
    assert_eq!(active("bob").await, 0);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_only_assertions_that_are_certainly_new_are_accepted() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (rig, keys) = start_with_signer(&signer).await;
    let lost = rig.stop().await;
    let [dir, scratch] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let restore = Restore {
        data_dir: dir.path().to_owned(),
        peer_addr: "127.0.0.1:0".to_owned(),
        client_addr: "127.0.0.1:0".to_owned(),
        keep: [].into(),
        ends_credentials: false,
        proofs_live: jeton_core::backup::PROOFS_LIVE,
        encryption_keys: Default::default(),
    };
    let recovered = offline::recover(lost.path(), scratch.path(), &restore, true).expect("done");
    let restored_s = recovered.made.at.0 as f64 / 1_000.0;
    let config = with_signing_client(dir.path(), &keys.path().join("keys.json"));
    let rig = Rig::start_with(dir, config).await;
    let alice = json!({ "sub_id": { "format": "opaque", "id": "alice" } });
    // This client's clock is a minute ahead, so the test needn't wait for that minute.
    let new_s = restored_s + 60.01;
    for (jti, issued_s, begins_s, status) in [
        ("old", restored_s + 59.0, None, 401),
        ("usable before", new_s, Some(restored_s), 401),
        ("new", new_s, None, 204),
        ("new", new_s, None, 401),
    ] {
        let assertion = signer.sign(json!({
            "iss": "okta", "sub": "okta", "aud": ISSUER,
            "jti": jti, "iat": issued_s, "nbf": begins_s,
        }));
        let answer = show(&rig, &format!("Bearer {assertion}"), "POST", GLOBAL, &alice).await;
        assert_eq!(answer.status, status, "{jti}: {answer:?}");
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_sign_who_they_are_and_browsers_may_call() {
    let signer = Signer::new("1", Algorithm::ES384);
    let (rig, _beside) = start_with_signer(&signer).await;
    let claims = json!({ "iss": "okta", "sub": "okta", "jti": "1", "aud": ISSUER });
    let kind = "urn%3Aietf%3Aparams%3Aoauth%3Aclient-assertion-type%3Ajwt-bearer";
    let form = |claims: &Value| {
        let signed = signer.sign(claims.clone());
        format!("token=abc&client_assertion_type={kind}&client_assertion={signed}")
    };
    let content = ("Content-Type", "application/x-www-form-urlencoded");
    let form_of = form(&claims);
    let post =
        async |form: &str| request(rig.addr, "POST", REVOKE, &[content], form.as_bytes()).await;
    let answer = post(&form_of).await;
    assert_eq!((answer.status, answer.header("access-control-allow-origin")), (200, Some("*")));
    assert_eq!(post(&form_of).await.json()["error"], "invalid_client", "once only");
    let another = form(&json!({ "iss": "okta", "sub": "okta", "jti": "2", "aud": ISSUER }));
    let answer = post(&format!("{another}&client_id=web")).await;
    assert_eq!(answer.json()["error"], "invalid_request", "two names: {answer:?}");
    let forged = Signer::new("1", Algorithm::ES384).sign(claims);
    let forged = format!("token=abc&client_assertion_type={kind}&client_assertion={forged}");
    assert_eq!(post(&forged).await.json()["error"], "invalid_client");
    let preflight = request(rig.addr, "OPTIONS", REVOKE, &[], b"").await;
    let allowed = preflight.header("access-control-allow-headers").unwrap_or_default();
    assert!(preflight.status == 204 && allowed.contains("Authorization"), "{preflight:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_assertion_is_the_clients_own_and_good_once_at_whichever_endpoint() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (rig, _beside) = start_with_signer(&signer).await;
    let post = async |path: &str, signed: &str| {
        let kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
        let form = format!("token=abc&client_assertion_type={kind}&client_assertion={signed}");
        let content = ("Content-Type", "application/x-www-form-urlencoded");
        request(rig.addr, "POST", path, &[content], form.as_bytes()).await
    };
    let now = jsonwebtoken::get_current_timestamp();
    let cases = [
        ("JWT", json!({ "iss": null }), 401, "as iss"),
        ("JWT", json!({ "iss": "https://other.example" }), 401, "as iss"),
        ("at+jwt", json!({}), 401, "typ"),
        ("global-token-revocation+jwt", json!({}), 401, "typ"),
        ("JWT", json!({ "jti": null }), 401, "no jti"),
        ("JWT", json!({ "nbf": "soon" }), 401, "not valid yet"),
        ("JWT", json!({ "exp": now + 3_900 }), 401, "over an hour"),
        ("JWT", json!({ "iat": now + 50, "exp": now + 3_650 }), 200, ""),
        ("client-authentication+jwt", json!({}), 200, ""),
    ];
    let own = |jti: &str| json!({ "iss": "okta", "sub": "okta", "aud": ISSUER, "jti": jti });
    for (nth, (kind, changes, status, words)) in cases.into_iter().enumerate() {
        let mut claims = own(&nth.to_string());
        claims.as_object_mut().expect("one").extend(changes.as_object().expect("one").clone());
        let answer = post(INTROSPECT, &signer.sign_as(kind, claims)).await;
        assert!(answer.status == status && answer.body.contains(words), "{changes}: {answer:?}");
    }
    let signed = signer.sign(own("once"));
    assert_eq!(post(INTROSPECT, &signed).await.status, 200);
    assert_eq!(post(INTROSPECT, &signed).await.status, 401);
    assert_eq!(post(REVOKE, &signed).await.status, 401);
    let alice = json!({ "sub_id": { "format": "opaque", "id": "alice" } });
    assert_eq!(show(&rig, &format!("Bearer {signed}"), "POST", GLOBAL, &alice).await.status, 401);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_receiver_echoes_of_its_token_and_credential_is_not_reported() {
    let rig = start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/events", listener.local_addr().expect("an address"));
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url,
                           "authorization_header": "Bearer hunter2-hunter2" });
    assert_eq!(ask(&rig, "POST", STREAM, &json!({ "delivery": delivery })).await.status, 201);
    end(&rig, "alice", "one").await;
    let (stream, _) = timeout(PATIENCE, listener.accept()).await.expect("a call").expect("one");
    let call = Call::take(stream).await.expect("it is HTTP").expect("a call");
    let echo = format!("can't read {} of Bearer hunter2-hunter2, or hunter", call.body);
    call.answer(400, &echo).await.expect("the node waits for it");
    let reported = async {
        loop {
            let tenant = json!({ "tenant": "acme" });
            let all = done(&rig, "/admin/v1/SignalService/ListStreams", tenant).await;
            if let Some(reason) = all["streams"][0]["problem"]["reason"].as_str() {
                return reason.to_owned();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let reason = timeout(PATIENCE, reported).await.expect("a problem");
    assert_eq!(reason, "400 Bad Request can't read ….….… of Bearer …, or …");
    rig.stop().await;
}

/// Covers mutual TLS client authentication (RFC 8705 §2.1).
#[tokio::test(flavor = "multi_thread")]
async fn a_client_shows_its_certificate() {
    const DAY: Duration = Duration::from_secs(86_400);
    let dir = tempfile::tempdir().expect("one");
    let beside = tempfile::tempdir().expect("one");
    let (authority, _) = Authority::new("acme", DAY).expect("an authority");
    let save = |name: &str, text: &str| {
        let path = beside.path().join(name);
        jeton_pki::write(&path, text, true, "").expect("written");
        path
    };
    let authorities = save("ca.pem", authority.certificate());
    let issue = |purpose, name: &str| {
        let issued = authority.issue(purpose, &[name.to_owned()], DAY).expect("a certificate");
        let certificate = save(&format!("{name}.pem"), &issued.certificate);
        let key = save(&format!("{name}.key"), &issued.key);
        Files { certificate, key, authorities: authorities.clone() }
    };
    let node = issue(Purpose::Node, "127.0.0.1");
    let mut config = with_clients(config(dir.path()));
    config.client_tls = Mode::Prefer;
    config.client_tls_certificate = node.certificate;
    config.client_tls_key = node.key;
    config.client_tls_authorities = node.authorities;
    let client = &mut config.gateway_clients[0];
    client.secret_sha256 = None;
    client.certificate = Some("web.acme.example".to_owned());
    let rig = Rig::start_with(dir, config).await;
    rig.create_tenant().await;

    let form = b"token=tGzv3JOkF0XG5Qx2TlKWIA&client_id=web";
    let content = [("Content-Type", "application/x-www-form-urlencoded")];
    let post = async |files: Files| {
        let tls = Arc::new(ClientTls::new(files, None).http1());
        let uri = format!("https://{}/", rig.addr).parse().expect("a URL");
        let mut stream = Dial::servers(tls).call(uri).await.expect("a connection").into_inner();
        stream.write_all(&written("POST", REVOKE, &content, form)).await.expect("sent");
        let mut answer = Vec::new();
        // The server may close without a TLS `close_notify`.
        let _ = stream.read_to_end(&mut answer).await;
        Answer::parse(&answer)
    };
    assert_eq!(post(issue(Purpose::Client, "web.acme.example")).await.status, 200);
    let other = post(issue(Purpose::Client, "api.acme.example")).await;
    assert_eq!((other.status, &other.json()["error"]), (401, &json!("invalid_client")));
    let none = request(rig.addr, "POST", REVOKE, &content, form).await;
    assert_eq!(none.status, 401, "{none:?}");
    rig.stop().await;
}

/// The test's CA is not in the system trust store.
#[tokio::test(flavor = "multi_thread")]
async fn a_receivers_certificate_may_come_from_an_authority_that_a_setting_names() {
    let dir = tempfile::tempdir().expect("one");
    let beside = tempfile::tempdir().expect("one");
    let pki = Pki::new(beside.path()).expect("an authority");
    pki.node("receiver", beside.path()).expect("a certificate");
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| beside.path().join(name));
    let files = Files { certificate, key, ..Files::default() };
    let port = Port::open(Mode::Require, Oldest::V1_2, Callers::Clients, files).expect("a port");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut config = config(dir.path());
    config.receiver_hosts = vec!["127.0.0.1:*".to_owned()];
    config.outgoing_tls_authorities = pki.authorities().to_owned();
    let rig = start_in(dir, config).await;

    let url = format!("https://{}/events", listener.local_addr().expect("an address"));
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    let made = ask(&rig, "POST", STREAM, &json!({ "delivery": delivery })).await;
    assert_eq!(made.status, 201, "{made:?}");
    end(&rig, "alice", "one").await;
    let (stream, _) = timeout(PATIENCE, listener.accept()).await.expect("a call").expect("one");
    let call = Call::take(port.accept(stream)).await.expect("it is HTTPS").expect("a call");
    assert!(call.head.starts_with("post /events"), "{}", call.head);
    call.answer(202, "").await.expect("the node waits for it");
    rig.stop().await;
}

/// RFC 9701.
#[tokio::test(flavor = "multi_thread")]
async fn an_introspection_is_signed_for_those_who_want_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = with_clients(config(dir.path()));
    let rig = start_in(dir, config).await;
    let accept = ("Accept", "application/token-introspection+jwt");
    let content = ("Content-Type", "application/x-www-form-urlencoded");
    let headers = [accept, content, ("Authorization", API)];
    let answer =
        request(rig.addr, "POST", INTROSPECT, &headers, b"token=tGzv3JOkF0XG5Qx2TlKWIA").await;
    assert_eq!(answer.header("content-type"), Some(accept.1));
    let header = part(&answer.body, 0);
    let claims = part(&answer.body, 1);
    assert_eq!(header["typ"], "token-introspection+jwt");
    assert_eq!((&claims["iss"], &claims["aud"]), (&json!(ISSUER), &json!("api")));
    assert_eq!(claims["token_introspection"], json!({ "active": false }));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_signed_as_the_provider_signs() {
    let rig = start().await;
    let made = ask(&rig, "POST", STREAM, &json!({})).await.json();
    let poll = format!("/t/acme/ssf/poll/{}", made["stream_id"].as_str().expect("a name"));
    for algorithm in ["PS256", "ES256", "EdDSA"] {
        let new = json!({ "tenant": "acme", "newKey": true, "publishAheadMs": "0",
                          "algorithm": algorithm });
        done(&rig, "/admin/v1/SignalService/SetIssuer", new).await;
        end(&rig, "alice", algorithm).await;
        let sets = ask(&rig, "POST", &poll, &json!({ "returnImmediately": true })).await.json();
        let sets = sets["sets"].as_object().expect("events").clone();
        let token = sets.values().next_back().and_then(Value::as_str).expect("an event");
        let header = part(token, 0);
        assert_eq!(header["alg"], algorithm);
        let keys = get(rig.addr, "/t/acme/jwks.json").await.json();
        let mut keys = keys["keys"].as_array().expect("keys").iter();
        let key = keys.find(|key| key["kid"] == header["kid"]).expect("the key is published");
        assert_eq!(key["alg"], algorithm);
    }
    let odd = json!({ "tenant": "acme", "newKey": true, "algorithm": "HS256" });
    assert_eq!(call(rig.addr, "/admin/v1/SignalService/SetIssuer", &odd).await.status, 400);

    let details = json!({ "credential_type": "password", "change_type": "explode" }).to_string();
    let signal = json!({ "tenant": "acme", "subject": "alice", "event": "credential-change",
                         "details": details });
    let answer = call(rig.addr, "/v1/RevocationService/SendSignal", &signal).await;
    assert!(answer.status == 400 && answer.body.contains("change_type"), "{answer:?}");
    rig.stop().await;
}
