//! Tests compatibility with third-party event receivers, as their documentation describes them, and
//! with callers that end all logins of a user.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jeton_client::{ApiKey, SeededEntropy};
use jeton_harness::caller::Call;
use jeton_nodes::pki::Pki;
use jeton_pki::{Authority, CertificatePurpose};
use jeton_server::config::{ClientKind, Config, GatewayClient, Reach};
use jeton_server::offline::{self, RestoreOptions};
use jeton_tls::{CallerKind, ClientTls, Dialer, MinTlsVersion, PemFiles, TlsMode, TlsPort};
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::access_service_client::AccessServiceClient;
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::codegen::Service as _;

use crate::oauth::{API_AUTH, INTROSPECT, OPS_AUTH, REVOKE, WEB_AUTH, with_clients};
use crate::signals::{
    ISSUER, ReceivedCall, STREAM_PATH, call_ok, create_and_end_session, decode_jwt_part, send_json,
    spawn_receiver, start, start_in, wait_for_calls,
};
use crate::signed::{Signer, key_file, write_jwks};
use crate::test_server::{TEST_TIMEOUT, TestServer, config, with_deadline};
use crate::web::{HttpResponse, call, encode_request, get, request};

const SESSION_REVOKED: &str = "https://schemas.openid.net/secevent/caep/event-type/session-revoked";
pub const GLOBAL_REVOCATION_PATH: &str = "/t/acme/oauth2/global-token-revocation";
const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Sends a JSON request with this `Authorization` header.
pub async fn send_authorized(
    server: &TestServer,
    authorization: &str,
    method: &str,
    path: &str,
    body: &Value,
) -> HttpResponse {
    let headers = [JSON, ("Authorization", authorization)];
    let body = if body.is_null() { String::new() } else { body.to_string() };
    request(server.addr, method, path, &headers, body.as_bytes()).await
}

/// Returns whether SGNL's receiver library can parse a subject identifier. The library supports
/// only a few formats, and expects the member `issuer` instead of `iss` in the format `iss_sub`.
fn is_readable_by_sgnl(subject: &Value) -> bool {
    match subject["format"].as_str() {
        Some("opaque") => subject["id"].is_string(),
        Some("iss_sub") => subject["issuer"].is_string(),
        Some("complex") => {
            let mut members = subject.as_object().expect("an object").iter();
            members.all(|(name, member)| name == "format" || is_readable_by_sgnl(member))
        }
        _ => false,
    }
}

/// Sends the same requests as SGNL's library `caep.dev/ssfreceiver`, and parses responses and
/// events as that library does.
#[tokio::test(flavor = "multi_thread")]
async fn shared_signals_receiver_like_sgnl_can_poll_a_large_backlog() {
    // SGNL's library can parse a poll response only if all its members are objects with string
    // values.
    type PollResponse = HashMap<String, BTreeMap<String, String>>;
    let server = start().await;
    let stream_config = json!({
        "delivery": { "method": "urn:ietf:rfc:8936", "endpoint_url": "" },
        "events_requested": [SESSION_REVOKED], "description": "SGNL",
    });
    let create_response = send_json(&server, "POST", STREAM_PATH, &stream_config).await;
    assert_eq!(create_response.status, 201, "{create_response:?}");
    let created_stream = create_response.json();
    let id = created_stream["stream_id"].as_str().expect("a name");
    let opaque_subjects_request = json!({ "tenant": "acme", "id": id, "opaqueSubjects": true });
    call_ok(
        &server,
        "/admin/v1/SignalService/SetStream",
        json!({ "stream": opaque_subjects_request }),
    )
    .await;

    let poll = async |ack: Value| {
        let body = json!({ "stream_id": id, "ack": ack, "returnImmediately": true });
        let response = send_json(&server, "POST", &format!("/t/acme/ssf/poll/{id}"), &body).await;
        let mut response: PollResponse =
            serde_json::from_str(&response.body).expect("the format that SGNL expects");
        let signed_events = response.remove("sets").expect("events");
        for subject in
            signed_events.values().map(|token| decode_jwt_part(token, 1)["sub_id"].take())
        {
            assert!(is_readable_by_sgnl(&subject), "{subject}");
        }
        signed_events
    };

    // Request a verification event, and acknowledge it.
    let verify_request = json!({ "stream_id": id, "state": "" });
    assert_eq!(send_json(&server, "POST", "/t/acme/ssf/verify", &verify_request).await.status, 204);
    let verification_events = poll(Value::Null).await;
    assert_eq!(verification_events.len(), 1);
    assert_eq!(poll(json!([verification_events.keys().next()])).await.len(), 0);

    // Revoking a token and a subject causes one event each.
    let token = json!({ "tenant": "acme", "jti": "t", "client": "web" });
    call_ok(&server, "/v1/RevocationService/RevokeAccessToken", token).await;
    let user = json!({ "tenant": "acme", "subject": "carol" });
    call_ok(&server, "/v1/RevocationService/RevokeWhere", user).await;
    let both_events = poll(Value::Null).await;
    assert_eq!(both_events.len(), 2);
    let carol = both_events
        .values()
        .map(|token| decode_jwt_part(token, 1))
        .next_back()
        .expect("Carol's event");
    assert_eq!(carol["sub_id"], json!({ "format": "opaque", "id": "carol" }));
    assert_eq!(carol["events"][SESSION_REVOKED]["subject"]["user"], carol["sub_id"]);
    assert_eq!(poll(json!(both_events.keys().collect::<Vec<_>>())).await.len(), 0);

    // Build a backlog of 120 events. A revocation that exempts one of a user's sessions causes a
    // separate event for each revoked session.
    for user in ["alice", "bob"] {
        for number in 0..61 {
            let session = format!("{user}{number}");
            let new = json!({ "tenant": "acme", "session": session, "subject": user });
            call_ok(&server, "/v1/SessionService/CreateSession", new).await;
        }
        let revocation =
            json!({ "tenant": "acme", "subject": user, "exceptSessions": [format!("{user}0")] });
        call_ok(&server, "/v1/RevocationService/RevokeWhere", revocation).await;
    }

    let first_batch = poll(Value::Null).await;
    assert_eq!(first_batch.len(), 100, "a poll returns at most 100 events");

    // The receiver acknowledges all events except the first.
    let ack: Vec<_> = first_batch.keys().skip(1).collect();
    let remaining_events = poll(json!(ack)).await;
    assert_eq!(
        (remaining_events.len(), remaining_events.keys().next()),
        (21, first_batch.keys().next())
    );
    assert_eq!(poll(json!(remaining_events.keys().collect::<Vec<_>>())).await.len(), 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_contain_the_fields_that_apple_and_okta_require() {
    let server = start().await;
    let (url, calls) = spawn_receiver(|claims| {
        let is_refused = claims["sub_id"]["sub"] == "bob";
        Some(if is_refused { 400 } else { 202 })
    })
    .await;

    // Apple's receiver uses the delivery method of an older draft, and chooses its own audience. It
    // sends both values again when it updates the stream.
    let method = "https://schemas.openid.net/secevent/risc/delivery-method/push";
    let stream_config = json!({
        "aud": ["https://federation.apple.example"], "format": "iss_sub",
        "delivery": { "method": method, "endpoint_url": url },
        "events_requested": [SESSION_REVOKED],
    });
    let create_response = send_json(&server, "POST", STREAM_PATH, &stream_config).await;
    assert_eq!(create_response.status, 201, "{create_response:?}");
    let mut created_stream = create_response.json();
    assert_eq!(
        (&created_stream["delivery"]["method"], &created_stream["aud"]),
        (&json!(method), &stream_config["aud"][0])
    );

    created_stream["aud"] = stream_config["aud"].clone();
    assert_eq!(send_json(&server, "PUT", STREAM_PATH, &created_stream).await.status, 200);

    let verify_request = json!({ "stream_id": created_stream["stream_id"], "state": "so" });
    assert_eq!(send_json(&server, "POST", "/t/acme/ssf/verify", &verify_request).await.status, 204);
    wait_for_calls(&calls, |calls| {
        calls.iter().any(|got| got.claims.to_string().contains("\"so\""))
    })
    .await;

    // Bob's event is refused and retried later, without delaying Carol's.
    for user in ["bob", "carol", "alice"] {
        let revoke_request = json!({ "tenant": "acme", "subject": user });
        call_ok(&server, "/v1/RevocationService/RevokeWhere", revoke_request).await;
    }
    let event_for = |calls: &[ReceivedCall], user: &str| {
        let mut calls = calls.iter().map(|got| &got.claims);
        calls.find(|claims| claims["sub_id"]["sub"] == user).cloned()
    };
    wait_for_calls(&calls, |calls| {
        ["bob", "carol", "alice"].iter().all(|user| event_for(calls, user).is_some())
    })
    .await;

    let claims = event_for(&calls.lock().expect("not poisoned"), "alice").expect("her event");
    assert_eq!(claims["aud"], stream_config["aud"][0]);
    // Okta's API description requires `subject` and `event_timestamp` inside the event.
    let event = &claims["events"][SESSION_REVOKED];
    let alice = json!({ "format": "iss_sub", "iss": ISSUER, "sub": "alice" });
    assert_eq!((&event["subject"]["user"], &claims["sub_id"]), (&alice, &alice));
    assert!(event["event_timestamp"].is_u64(), "{event}");
    server.stop().await;
}

/// Creates an identity with these grants, and returns its API key.
pub async fn create_api_identity(
    server: &TestServer,
    name: &str,
    number: u64,
    grants: Vec<admin::Grant>,
) -> ApiKey {
    let key = ApiKey::random(&SeededEntropy::new(number)).expect("a key");
    let sha256 = key.hash().0.to_vec().into();
    let keys = vec![admin::ApiKey { sha256, ..admin::ApiKey::default() }];
    let identity =
        Some(admin::Identity { name: name.to_owned(), keys, grants, ..admin::Identity::default() });
    let mut access = AccessServiceClient::new(server.channel.clone());
    let set_request = with_deadline(admin::SetIdentityRequest { identity });
    access.set_identity(set_request).await.expect("an identity");
    key
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_credentials_grant_access_only_to_streams() {
    let server = start().await;
    let make_grant = |role: admin::Role| admin::Grant { role: role.into(), tenant: String::new() };
    let roles = vec![make_grant(admin::Role::Operator), make_grant(admin::Role::AuthServer)];
    let operator = create_api_identity(&server, "ops", 1, roles).await;
    let operator_auth = format!("Bearer {}", operator.reveal());
    let mail_receiver_auth =
        format!("Bearer {}", create_api_identity(&server, "mail", 2, Vec::new()).await.reveal());
    let unprivileged_auth = format!(
        "Bearer {}",
        create_api_identity(&server, "stranger", 3, Vec::new()).await.reveal()
    );
    let owned_stream = json!({ "tenant": "acme", "id": "mails", "poll": true, "owner": "mail" });
    call_ok(&server, "/admin/v1/SignalService/SetStream", json!({ "stream": owned_stream })).await;

    let dir = server.stop().await;
    let signer = Signer::new("1", Algorithm::ES256);
    let (keys, _keys_dir) = write_jwks(&[&signer], None);
    let mut config = config(dir.path());
    config.access_control = true;
    config.access_token_keys = keys;
    let server = TestServer::start_as(dir, config, Some(operator)).await;

    // A receiver may also authenticate with an access token that has an `ssf.*` scope.
    let token = |claims: Value| {
        let mut token_claims = json!({ "aud": ISSUER, "client_id": "siem" });
        token_claims
            .as_object_mut()
            .expect("an object")
            .extend(claims.as_object().expect("an object").clone());
        format!("Bearer {}", signer.sign(token_claims))
    };

    let manage_token = token(json!({ "scope": "openid ssf.manage", "jti": "1" }));
    let create_response =
        send_authorized(&server, &manage_token, "POST", STREAM_PATH, &json!({})).await;
    assert_eq!(
        (create_response.status, &create_response.json()["aud"]),
        (201, &json!("siem")),
        "{create_response:?}"
    );
    let read_token = token(json!({ "scope": "ssf.read", "jti": "2" }));
    let listed_streams =
        send_authorized(&server, &read_token, "GET", STREAM_PATH, &Value::Null).await.json();
    assert_eq!(
        listed_streams.as_array().expect("streams").len(),
        1,
        "only its own stream: {listed_streams}"
    );

    for (authorization, method, path, status, expected) in [
        (&read_token, "POST", STREAM_PATH, 403, "insufficient_scope"),
        (
            &token(json!({ "scope": "read", "jti": "3" })),
            "GET",
            STREAM_PATH,
            403,
            "insufficient_scope",
        ),
        (
            &token(json!({ "aud": "https://other", "jti": "4" })),
            "GET",
            STREAM_PATH,
            401,
            "invalid_token",
        ),
        (&manage_token, "GET", "/metrics", 401, ""),
        (&manage_token, "POST", "/v1/RevocationService/CheckAccess", 401, ""),
        (
            &mail_receiver_auth,
            "POST",
            "/v1/RevocationService/CheckAccess",
            403,
            "insufficient_scope",
        ),
        (&unprivileged_auth, "GET", STREAM_PATH, 403, "insufficient_scope"),
        // An owner may read its stream, but not reconfigure it.
        (&mail_receiver_auth, "POST", STREAM_PATH, 403, "insufficient_scope"),
    ] {
        let response =
            send_authorized(&server, authorization, method, path, &json!({ "tenant": "acme" }))
                .await;
        let challenge = response.header("www-authenticate").unwrap_or_default();
        assert!(
            response.status == status && challenge.contains(expected),
            "{method} {path} {response:?}"
        );
    }

    let listed_streams =
        send_authorized(&server, &mail_receiver_auth, "GET", STREAM_PATH, &Value::Null)
            .await
            .json();
    assert_eq!(listed_streams[0]["stream_id"], "mails", "an owner needs no role: {listed_streams}");

    // A request without a JSON content type is refused, because any web page can make a browser
    // send one.
    let headers = [("Origin", "https://evil.example"), ("Authorization", &*manage_token)];
    let body = json!({ "stream_id": "mails", "status": "disabled" }).to_string();
    let response =
        request(server.addr, "POST", "/t/acme/ssf/status", &headers, body.as_bytes()).await;
    assert_eq!(response.status, 415, "{response:?}");
    assert_eq!(
        request(server.addr, "POST", STREAM_PATH, &headers, b"").await.status,
        415,
        "no body"
    );

    // A long poll must not deliver an event after its caller's identity was removed.
    let long_poll = json!({ "returnImmediately": false });
    let (polled, ()) = tokio::join!(
        send_authorized(&server, &mail_receiver_auth, "POST", "/t/acme/ssf/poll/mails", &long_poll),
        async {
            // This round trip gives the poll time to start waiting.
            send_authorized(&server, &mail_receiver_auth, "GET", STREAM_PATH, &Value::Null).await;
            let removal = json!({ "name": "mail", "version": "1" });
            let revocation = json!({ "tenant": "acme", "subject": "alice" });
            for (path, body) in [
                ("/admin/v1/AccessService/RemoveIdentity", removal),
                ("/v1/RevocationService/RevokeWhere", revocation),
            ] {
                let response = send_authorized(&server, &operator_auth, "POST", path, &body).await;
                assert_eq!(response.status, 200, "{response:?}");
            }
        }
    );
    assert_eq!(polled.status, 401, "its key was removed before the event: {polled:?}");
    server.stop().await;
}

/// Starts a node with an issuer and a `private_key_jwt` client.
async fn start_with_signer(signer: &Signer) -> (TestServer, TempDir) {
    let (keys, keys_dir) = write_jwks(&[signer], None);
    let dir = tempfile::tempdir().expect("a directory");
    let config = with_signing_client(dir.path(), key_file(&keys[0]));
    (start_in(dir, config).await, keys_dir)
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
    let (server, _keys_dir) = start_with_signer(&signer).await;
    for (user, session) in [("alice@acme.example", "one"), ("bob", "two"), ("bob", "three")] {
        let new = json!({ "tenant": "acme", "session": session, "subject": user });
        call_ok(&server, "/v1/SessionService/CreateSession", new).await;
    }

    let count_sessions = async |subject: &str| {
        let body = json!({ "tenant": "acme", "subject": subject });
        let list_response = call_ok(&server, "/v1/SessionService/ListSessions", body).await;
        list_response["page"]["sessions"].as_array().expect("sessions").len()
    };
    let make_bearer_header = |jti: &str, aud: &str| {
        let claims = json!({ "iss": "https://acme.okta.example", "sub": "okta", "jti": jti,
                             "aud": aud, "client_id": null, "scope": null });
        format!("Bearer {}", signer.sign(claims))
    };

    // Okta names the user in `subject`, while the draft specifies `sub_id`. Both are accepted.
    let alice = json!({ "subject": { "format": "email", "email": "alice@acme.example" } });
    let audience = format!("https://jeton.example{GLOBAL_REVOCATION_PATH}");
    let first_bearer_header = make_bearer_header("1", &audience);
    assert_eq!(
        send_authorized(&server, &first_bearer_header, "POST", GLOBAL_REVOCATION_PATH, &alice)
            .await
            .status,
        204
    );
    assert_eq!((count_sessions("alice@acme.example").await, count_sessions("bob").await), (0, 2));

    // Replayed, unauthorized and invalid requests revoke nothing.
    let bob = json!({ "sub_id": { "format": "iss_sub", "iss": ISSUER, "sub": "bob" } });
    for (authorization, body, status, expected) in [
        (&*first_bearer_header, &bob, 401, "was used before"),
        (&*make_bearer_header("2", "https://elsewhere.example"), &bob, 401, "another server"),
        ("Basic eDp5", &bob, 401, "authentication failed"),
        ("", &bob, 401, ""),
        (WEB_AUTH, &bob, 403, "may not revoke the tokens of others"),
        (OPS_AUTH, &json!({ "sub_id": { "format": "phone_number" } }), 400, "must name a user"),
        (OPS_AUTH, &json!({ "sub_id": { "format": "opaque", "id": "" } }), 400, "must name a user"),
    ] {
        let response =
            send_authorized(&server, authorization, "POST", GLOBAL_REVOCATION_PATH, body).await;
        assert!(
            response.status == status && response.body.contains(expected),
            "{expected}: {response:?}"
        );
    }
    assert_eq!(count_sessions("bob").await, 2);

    assert_eq!(
        send_authorized(&server, OPS_AUTH, "POST", GLOBAL_REVOCATION_PATH, &bob).await.status,
        204
    );
    assert_eq!(count_sessions("bob").await, 0);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_assertions_that_may_have_been_issued_before_a_restore_are_refused() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (server, keys) = start_with_signer(&signer).await;
    let old_dir = server.stop().await;
    let [dir, scratch] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let restore_options = RestoreOptions {
        data_dir: dir.path().to_owned(),
        peer_addr: "127.0.0.1:0".to_owned(),
        client_addr: "127.0.0.1:0".to_owned(),
        keep: [].into(),
        keep_logins_as_of: None,
        ends_credentials: false,
        proof_lifetime: jeton_core::backup::DEFAULT_PROOF_LIFETIME,
        encryption_keys: Default::default(),
    };
    let recovered =
        offline::recover(old_dir.path(), scratch.path(), &restore_options, true).expect("done");
    let restored_s = recovered.restored.restored_at.0 as f64 / 1_000.0;
    let config = with_signing_client(dir.path(), &keys.path().join("keys.json"));
    let server = TestServer::start_with(dir, config).await;

    let alice = json!({ "sub_id": { "format": "opaque", "id": "alice" } });
    // To allow for clock skew, the node refuses client assertions whose `iat` is up to a minute
    // after the restore. Give the valid assertion an `iat` just after that minute, so that the test
    // needn't wait.
    let valid_issued_s = restored_s + 60.01;
    for (jti, issued_s, not_before_s, status) in [
        ("old", restored_s + 59.0, None, 401),
        ("usable before", valid_issued_s, Some(restored_s), 401),
        ("new", valid_issued_s, None, 204),
        ("new", valid_issued_s, None, 401),
    ] {
        let assertion = signer.sign(json!({
            "iss": "okta", "sub": "okta", "aud": ISSUER,
            "jti": jti, "iat": issued_s, "nbf": not_before_s,
        }));
        let response = send_authorized(
            &server,
            &format!("Bearer {assertion}"),
            "POST",
            GLOBAL_REVOCATION_PATH,
            &alice,
        )
        .await;
        assert_eq!(response.status, status, "{jti}: {response:?}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_endpoint_supports_client_assertions_and_cors() {
    let signer = Signer::new("1", Algorithm::ES384);
    let (server, _keys_dir) = start_with_signer(&signer).await;
    let claims = json!({ "iss": "okta", "sub": "okta", "jti": "1", "aud": ISSUER });
    let assertion_type = "urn%3Aietf%3Aparams%3Aoauth%3Aclient-assertion-type%3Ajwt-bearer";
    let build_form = |claims: &Value| {
        let signed_assertion = signer.sign(claims.clone());
        format!(
            "token=abc&client_assertion_type={assertion_type}&client_assertion={signed_assertion}"
        )
    };
    let content_type = ("Content-Type", "application/x-www-form-urlencoded");

    let assertion_form = build_form(&claims);
    let post = async |form: &str| {
        request(server.addr, "POST", REVOKE, &[content_type], form.as_bytes()).await
    };
    let response = post(&assertion_form).await;
    assert_eq!((response.status, response.header("access-control-allow-origin")), (200, Some("*")));
    assert_eq!(post(&assertion_form).await.json()["error"], "invalid_client", "a replay");

    let second_assertion_form =
        build_form(&json!({ "iss": "okta", "sub": "okta", "jti": "2", "aud": ISSUER }));
    let response = post(&format!("{second_assertion_form}&client_id=web")).await;
    assert_eq!(response.json()["error"], "invalid_request", "two client ids: {response:?}");

    // This assertion has the right key id, but is signed with another key.
    let forged_assertion = Signer::new("1", Algorithm::ES384).sign(claims);
    let forged_form = format!(
        "token=abc&client_assertion_type={assertion_type}&client_assertion={forged_assertion}"
    );
    assert_eq!(post(&forged_form).await.json()["error"], "invalid_client");

    let preflight = request(server.addr, "OPTIONS", REVOKE, &[], b"").await;
    let allowed_headers = preflight.header("access-control-allow-headers").unwrap_or_default();
    assert!(preflight.status == 204 && allowed_headers.contains("Authorization"), "{preflight:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_assertion_is_validated_and_cannot_be_reused_at_any_endpoint() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (server, _keys_dir) = start_with_signer(&signer).await;
    let post = async |path: &str, signed: &str| {
        let assertion_type = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
        let form =
            format!("token=abc&client_assertion_type={assertion_type}&client_assertion={signed}");
        let content_type = ("Content-Type", "application/x-www-form-urlencoded");
        request(server.addr, "POST", path, &[content_type], form.as_bytes()).await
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

    let valid_claims =
        |jti: &str| json!({ "iss": "okta", "sub": "okta", "aud": ISSUER, "jti": jti });
    for (nth, (kind, changes, status, expected)) in cases.into_iter().enumerate() {
        let mut claims = valid_claims(&nth.to_string());
        claims
            .as_object_mut()
            .expect("an object")
            .extend(changes.as_object().expect("an object").clone());
        let response = post(INTROSPECT, &signer.sign_as(kind, claims)).await;
        assert!(
            response.status == status && response.body.contains(expected),
            "{changes}: {response:?}"
        );
    }

    // Once an assertion was used, every endpoint refuses it.
    let signed_assertion = signer.sign(valid_claims("once"));
    assert_eq!(post(INTROSPECT, &signed_assertion).await.status, 200);
    assert_eq!(post(INTROSPECT, &signed_assertion).await.status, 401);
    assert_eq!(post(REVOKE, &signed_assertion).await.status, 401);
    let alice = json!({ "sub_id": { "format": "opaque", "id": "alice" } });
    assert_eq!(
        send_authorized(
            &server,
            &format!("Bearer {signed_assertion}"),
            "POST",
            GLOBAL_REVOCATION_PATH,
            &alice
        )
        .await
        .status,
        401
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_echoed_by_a_receiver_are_redacted() {
    let server = start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/events", listener.local_addr().expect("an address"));
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url,
                           "authorization_header": "Bearer hunter2-hunter2" });
    assert_eq!(
        send_json(&server, "POST", STREAM_PATH, &json!({ "delivery": delivery })).await.status,
        201
    );
    create_and_end_session(&server, "alice", "one").await;

    // The receiver's error response quotes the event and the bearer token.
    let (stream, _) =
        timeout(TEST_TIMEOUT, listener.accept()).await.expect("a call").expect("a connection");
    let call = Call::receive(stream).await.expect("it is HTTP").expect("a call");
    let error_with_secrets =
        format!("can't read {} of Bearer hunter2-hunter2, or hunter", call.body);
    call.respond(400, &error_with_secrets).await.expect("the response is sent");

    let wait_for_problem = async {
        loop {
            let tenant = json!({ "tenant": "acme" });
            let list_response =
                call_ok(&server, "/admin/v1/SignalService/ListStreams", tenant).await;
            if let Some(reason) = list_response["streams"][0]["problem"]["reason"].as_str() {
                return reason.to_owned();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let reason = timeout(TEST_TIMEOUT, wait_for_problem).await.expect("a problem");
    assert_eq!(reason, "400 Bad Request can't read ….….… of Bearer …, or …");
    server.stop().await;
}

/// Covers mutual TLS client authentication (RFC 8705 §2.1).
#[tokio::test(flavor = "multi_thread")]
async fn client_authenticates_with_its_tls_certificate() {
    const DAY: Duration = Duration::from_secs(86_400);
    let dir = tempfile::tempdir().expect("a directory");
    let keys_dir = tempfile::tempdir().expect("a directory");
    let (authority, _) = Authority::new("acme", DAY).expect("an authority");
    let save = |name: &str, text: &str| {
        let path = keys_dir.path().join(name);
        jeton_pki::write(&path, text, true, "").expect("written");
        path
    };
    let authorities = save("ca.pem", authority.certificate());
    let issue_certificate = |purpose, name: &str| {
        let issued = authority.issue(purpose, &[name.to_owned()], DAY).expect("a certificate");
        let certificate = save(&format!("{name}.pem"), &issued.certificate);
        let key = save(&format!("{name}.key"), &issued.key);
        PemFiles { certificate, key, authorities: authorities.clone() }
    };

    let node = issue_certificate(CertificatePurpose::Node, "127.0.0.1");
    let mut config = with_clients(config(dir.path()));
    config.client_tls = TlsMode::Prefer;
    config.client_tls_certificate = node.certificate;
    config.client_tls_key = node.key;
    config.client_tls_authorities = node.authorities;
    let client = &mut config.gateway_clients[0];
    client.secret_sha256 = None;
    client.certificate = Some("web.acme.example".to_owned());
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;

    let form = b"token=tGzv3JOkF0XG5Qx2TlKWIA&client_id=web";
    let headers = [("Content-Type", "application/x-www-form-urlencoded")];
    let post = async |files: PemFiles| {
        let tls = Arc::new(ClientTls::new(files, None).http1());
        let uri = format!("https://{}/", server.addr).parse().expect("a URL");
        let mut stream = Dialer::servers(tls).call(uri).await.expect("a connection").into_inner();
        stream.write_all(&encode_request("POST", REVOKE, &headers, form)).await.expect("sent");
        let mut response = Vec::new();
        // The server may close without a TLS `close_notify`.
        let _ = stream.read_to_end(&mut response).await;
        HttpResponse::parse(&response)
    };

    assert_eq!(
        post(issue_certificate(CertificatePurpose::Client, "web.acme.example")).await.status,
        200
    );
    let wrong_certificate_response =
        post(issue_certificate(CertificatePurpose::Client, "api.acme.example")).await;
    assert_eq!(
        (wrong_certificate_response.status, &wrong_certificate_response.json()["error"]),
        (401, &json!("invalid_client"))
    );
    let without_certificate = request(server.addr, "POST", REVOKE, &headers, form).await;
    assert_eq!(without_certificate.status, 401, "{without_certificate:?}");
    server.stop().await;
}

/// The test's CA is not in the system trust store, so only `outgoing_tls_authorities` can make the
/// node trust the receiver.
#[tokio::test(flavor = "multi_thread")]
async fn receiver_certificate_from_a_configured_ca_is_trusted() {
    let dir = tempfile::tempdir().expect("a directory");
    let keys_dir = tempfile::tempdir().expect("a directory");
    let pki = Pki::new(keys_dir.path()).expect("an authority");
    pki.issue_for_node("receiver", keys_dir.path()).expect("a certificate");
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| keys_dir.path().join(name));
    let files = PemFiles { certificate, key, ..PemFiles::default() };
    let port = TlsPort::open(TlsMode::Require, MinTlsVersion::V1_2, CallerKind::Clients, files)
        .expect("a port");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");

    let mut config = config(dir.path());
    config.receiver_hosts = vec!["127.0.0.1:*".to_owned()];
    config.outgoing_tls_authorities = pki.authorities().to_owned();
    let server = start_in(dir, config).await;

    let url = format!("https://{}/events", listener.local_addr().expect("an address"));
    let delivery = json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url });
    let create_response =
        send_json(&server, "POST", STREAM_PATH, &json!({ "delivery": delivery })).await;
    assert_eq!(create_response.status, 201, "{create_response:?}");

    create_and_end_session(&server, "alice", "one").await;
    let (stream, _) =
        timeout(TEST_TIMEOUT, listener.accept()).await.expect("a call").expect("a connection");
    let call = Call::receive(port.accept(stream)).await.expect("it is HTTPS").expect("a call");
    assert!(call.head.starts_with("post /events"), "{}", call.head);
    call.respond(202, "").await.expect("the response is sent");
    server.stop().await;
}

/// Covers JWT responses for token introspection (RFC 9701).
#[tokio::test(flavor = "multi_thread")]
async fn introspection_response_is_signed_on_request() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = with_clients(config(dir.path()));
    let server = start_in(dir, config).await;
    let accept = ("Accept", "application/token-introspection+jwt");
    let content_type = ("Content-Type", "application/x-www-form-urlencoded");
    let headers = [accept, content_type, ("Authorization", API_AUTH)];
    let response =
        request(server.addr, "POST", INTROSPECT, &headers, b"token=tGzv3JOkF0XG5Qx2TlKWIA").await;

    assert_eq!(response.header("content-type"), Some(accept.1));
    let header = decode_jwt_part(&response.body, 0);
    let claims = decode_jwt_part(&response.body, 1);
    assert_eq!(header["typ"], "token-introspection+jwt");
    assert_eq!((&claims["iss"], &claims["aud"]), (&json!(ISSUER), &json!("api")));
    assert_eq!(claims["token_introspection"], json!({ "active": false }));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_signed_with_the_configured_algorithm() {
    let server = start().await;
    let created_stream = send_json(&server, "POST", STREAM_PATH, &json!({})).await.json();
    let poll_path =
        format!("/t/acme/ssf/poll/{}", created_stream["stream_id"].as_str().expect("a name"));
    for algorithm in ["PS256", "ES256", "EdDSA"] {
        let new = json!({ "tenant": "acme", "newKey": true, "publishAheadMs": "0",
                          "algorithm": algorithm });
        call_ok(&server, "/admin/v1/SignalService/SetIssuer", new).await;
        create_and_end_session(&server, "alice", algorithm).await;

        let poll_response =
            send_json(&server, "POST", &poll_path, &json!({ "returnImmediately": true }))
                .await
                .json();
        let signed_events = poll_response["sets"].as_object().expect("events").clone();
        let token = signed_events.values().next_back().and_then(Value::as_str).expect("an event");
        let header = decode_jwt_part(token, 0);
        assert_eq!(header["alg"], algorithm);

        let keys = get(server.addr, "/t/acme/jwks.json").await.json();
        let mut keys = keys["keys"].as_array().expect("keys").iter();
        let key = keys.find(|key| key["kid"] == header["kid"]).expect("the key is published");
        assert_eq!(key["alg"], algorithm);
    }

    let unsupported_algorithm_request =
        json!({ "tenant": "acme", "newKey": true, "algorithm": "HS256" });
    assert_eq!(
        call(server.addr, "/admin/v1/SignalService/SetIssuer", &unsupported_algorithm_request)
            .await
            .status,
        400
    );

    // A signal with invalid details is refused, too.
    let details = json!({ "credential_type": "password", "change_type": "explode" }).to_string();
    let signal = json!({ "tenant": "acme", "subject": "alice", "event": "credential-change",
                         "details": details });
    let response = call(server.addr, "/v1/RevocationService/SendSignal", &signal).await;
    assert!(response.status == 400 && response.body.contains("change_type"), "{response:?}");
    server.stop().await;
}
