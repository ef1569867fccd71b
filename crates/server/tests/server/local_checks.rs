//! Tests which checks a node serves from its local state.

use jsonwebtoken::Algorithm;
use serde_json::{Value, json};

use crate::oauth::{API, FORM, INTROSPECT, REVOKE, WEB, inactive, post, start, succeeded};
use crate::reference_tokens::keep;
use crate::rig::{CLIENT, Rig, TENANT};
use crate::signals::done;
use crate::signed::{self, Signer};
use crate::waiting::add_silent_learner;
use crate::web::request;

const SET: &str = "/admin/v1/ClusterService/SetLocalChecks";
const CHECK: &str = "/v1/RevocationService/CheckAccess";
const GET_SESSION: &str = "/v1/SessionService/GetSession";

async fn local_answers(rig: &Rig) -> Value {
    let status = done(rig, "/admin/v1/ClusterService/GetStatus", json!({})).await;
    status["members"][0]["checks"]["checksLocal"].clone()
}

async fn is_local(rig: &Rig, call: impl Future) -> bool {
    let before = local_answers(rig).await;
    call.await;
    local_answers(rig).await != before
}

/// Repeats a call until it is served locally, which requires a recent freshness round.
async fn becomes_local<F: Future>(rig: &Rig, call: impl Fn() -> F) {
    let tries = async { while !is_local(rig, call()).await {} };
    tokio::time::timeout(std::time::Duration::from_secs(20), tries).await.expect("a local answer");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_what_is_active_and_far_from_its_end_is_answered_locally() {
    let rig = start().await;
    done(&rig, SET, json!({ "enabled": true })).await;
    let call = |path, mut body: Value| {
        body["tenant"] = json!(TENANT);
        done(&rig, path, body)
    };
    let session = |name, ms| json!({ "session": name, "subject": name, "lifetimeMs": ms });
    let alice = json!({ "subject": "alice" });
    let bob = json!({ "subject": "bob" });
    call("/v1/SessionService/CreateSession", session("alice", 600_000)).await;
    call("/v1/SessionService/CreateSession", session("bob", 600_000)).await;
    call("/v1/RevocationService/RevokeWhere", bob.clone()).await;
    becomes_local(&rig, || call(CHECK, json!({ "tokens": [alice, alice] }))).await;
    becomes_local(&rig, || call(GET_SESSION, json!({ "session": "alice" }))).await;

    call("/v1/SessionService/CreateSession", session("brief", 1_900)).await;
    let family = "BwcHBwcHBwcHBwcHBwcHBw==";
    let brief = json!({
        "familyId": family, "secretDigest": family, "subject": "alice", "client": CLIENT,
        "idleMs": 1_900,
    });
    call("/v1/TokenService/CreateFamily", brief).await;
    for (path, body) in [
        (CHECK, json!({ "tokens": [{ "familyId": family }] })),
        (GET_SESSION, json!({ "session": "brief" })),
        (GET_SESSION, json!({ "session": "bob" })),
        (GET_SESSION, json!({ "session": "alice", "consistency": { "linearizable": true } })),
        (CHECK, json!({ "tokens": [alice, bob] })),
        (CHECK, json!({ "tokens": [{}] })),
    ] {
        assert!(!is_local(&rig, call(path, body.clone())).await, "{body}");
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_kind_of_reference_tokens_becomes_local_by_their_introspection() {
    let rig = start().await;
    let token = "at-3f1c8a52b7d94e60a1c5d2e8";
    done(&rig, SET, json!({ "enabled": true })).await;
    keep(&rig, 20, token, json!({ "client_id": CLIENT }).to_string().as_bytes()).await;
    let form = format!("token={token}");
    becomes_local(&rig, || post(&rig, INTROSPECT, API, &form)).await;
    succeeded(&post(&rig, REVOKE, WEB, &form).await);
    inactive(&post(&rig, INTROSPECT, API, &form).await);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_that_cannot_wait_for_a_silent_member_takes_effect_but_is_not_confirmed() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (rig, _keys) = signed::start(&[&signer]).await;
    done(&rig, SET, json!({ "enabled": true })).await;
    let signed = format!("token={}", signer.sign(json!({})));
    becomes_local(&rig, || post(&rig, INTROSPECT, API, &signed)).await;
    add_silent_learner(&rig).await;
    // An unknown token may be a reference token that another caller has just revoked.
    for (number, form) in [(20, &*signed), (21, "token=at-77f0c1d2e3b4a5968778695a")] {
        keep(&rig, number, &format!("a write that the learner lacks: {number}"), b"{}").await;
        let headers = [FORM, ("Authorization", WEB), ("Jeton-Deadline-Ms", "900")];
        assert_eq!(request(rig.addr, "POST", REVOKE, &headers, form.as_bytes()).await.status, 503);
    }
    inactive(&post(&rig, INTROSPECT, API, &signed).await);
    rig.stop().await;
}
