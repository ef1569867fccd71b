//! Tests which checks a node serves from its local state.

use jsonwebtoken::Algorithm;
use serde_json::{Value, json};

use crate::oauth::{
    API_AUTH, FORM, INTROSPECT, REVOKE, WEB_AUTH, assert_revocation_ok, assert_token_inactive,
    post, start,
};
use crate::reference_tokens::store_access_token;
use crate::signals::call_ok;
use crate::signed::{self, Signer};
use crate::test_server::{CLIENT, TENANT, TestServer};
use crate::waiting::add_stopped_learner;
use crate::web::request;

const SET_LOCAL_CHECKS: &str = "/admin/v1/ClusterService/SetLocalChecks";
const CHECK_ACCESS: &str = "/v1/RevocationService/CheckAccess";
const GET_SESSION: &str = "/v1/SessionService/GetSession";

async fn local_check_count(server: &TestServer) -> Value {
    let status = call_ok(server, "/admin/v1/ClusterService/GetStatus", json!({})).await;
    status["members"][0]["checks"]["checksLocal"].clone()
}

/// Runs `call`, and returns whether the node served it from its local state.
async fn is_served_locally(server: &TestServer, call: impl Future) -> bool {
    let count_before = local_check_count(server).await;
    call.await;
    local_check_count(server).await != count_before
}

/// Repeats a call until it is served locally. The node does that only after it has recently
/// confirmed that its state is up to date.
async fn wait_until_local<F: Future>(server: &TestServer, call: impl Fn() -> F) {
    let attempts = async { while !is_served_locally(server, call()).await {} };
    tokio::time::timeout(std::time::Duration::from_secs(20), attempts)
        .await
        .expect("a local answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn active_long_lived_login_is_checked_from_local_state() {
    let server = start().await;
    call_ok(&server, SET_LOCAL_CHECKS, json!({ "enabled": true })).await;
    let call = |path, mut body: Value| {
        body["tenant"] = json!(TENANT);
        call_ok(&server, path, body)
    };

    let session = |name, ms| json!({ "session": name, "subject": name, "lifetimeMs": ms });
    let alice = json!({ "subject": "alice" });
    let bob = json!({ "subject": "bob" });
    call("/v1/SessionService/CreateSession", session("alice", 600_000)).await;
    call("/v1/SessionService/CreateSession", session("bob", 600_000)).await;
    call("/v1/RevocationService/RevokeWhere", bob.clone()).await;

    // Alice's session is active and far from its expiry, so it is checked locally.
    wait_until_local(&server, || call(CHECK_ACCESS, json!({ "tokens": [alice, alice] }))).await;
    wait_until_local(&server, || call(GET_SESSION, json!({ "session": "alice" }))).await;

    // The node must not rely on its local state alone if a login is revoked or about to expire, if
    // the caller requests a linearizable read, or if a token has no claims.
    call("/v1/SessionService/CreateSession", session("brief", 1_900)).await;
    let family = "BwcHBwcHBwcHBwcHBwcHBw==";
    let short_lived_family = json!({
        "familyId": family, "secretDigest": family, "subject": "alice", "client": CLIENT,
        "idleMs": 1_900,
    });
    call("/v1/TokenService/CreateFamily", short_lived_family).await;

    for (path, body) in [
        (CHECK_ACCESS, json!({ "tokens": [{ "familyId": family }] })),
        (GET_SESSION, json!({ "session": "brief" })),
        (GET_SESSION, json!({ "session": "bob" })),
        (GET_SESSION, json!({ "session": "alice", "consistency": { "linearizable": true } })),
        (CHECK_ACCESS, json!({ "tokens": [alice, bob] })),
        (CHECK_ACCESS, json!({ "tokens": [{}] })),
    ] {
        assert!(!is_served_locally(&server, call(path, body.clone())).await, "{body}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reference_token_can_be_introspected_from_local_state() {
    let server = start().await;
    let token = "at-3f1c8a52b7d94e60a1c5d2e8";
    call_ok(&server, SET_LOCAL_CHECKS, json!({ "enabled": true })).await;
    store_access_token(&server, 20, token, json!({ "client_id": CLIENT }).to_string().as_bytes())
        .await;

    let form = format!("token={token}");
    wait_until_local(&server, || post(&server, INTROSPECT, API_AUTH, &form)).await;
    assert_revocation_ok(&post(&server, REVOKE, WEB_AUTH, &form).await);
    assert_token_inactive(&post(&server, INTROSPECT, API_AUTH, &form).await);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_takes_effect_but_is_not_confirmed_while_a_member_is_unreachable() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (server, _keys) = signed::start(&[&signer]).await;
    call_ok(&server, SET_LOCAL_CHECKS, json!({ "enabled": true })).await;
    let signed_token_form = format!("token={}", signer.sign(json!({})));
    wait_until_local(&server, || post(&server, INTROSPECT, API_AUTH, &signed_token_form)).await;

    add_stopped_learner(&server).await;
    // Revoking an unknown token must wait for all members, too. It may be a reference token that
    // another caller has just revoked, and that a lagging member still accepts.
    for (number, form) in [(20, &*signed_token_form), (21, "token=at-77f0c1d2e3b4a5968778695a")] {
        store_access_token(
            &server,
            number,
            &format!("a write that the learner lacks: {number}"),
            b"{}",
        )
        .await;
        let headers = [FORM, ("Authorization", WEB_AUTH), ("Jeton-Deadline-Ms", "900")];
        assert_eq!(
            request(server.addr, "POST", REVOKE, &headers, form.as_bytes()).await.status,
            503
        );
    }

    assert_token_inactive(&post(&server, INTROSPECT, API_AUTH, &signed_token_form).await);
    server.stop().await;
}
