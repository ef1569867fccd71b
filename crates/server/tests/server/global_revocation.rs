//! Tests the authorization and subject matching of Global Token Revocation.

use std::sync::atomic::{AtomicU64, Ordering};

use jeton_server::config::{Config, SubjectIssuer};
use jeton_wire::pb::admin_v1 as admin;
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};

use crate::oauth::{OPS, with_clients};
use crate::receivers::{GLOBAL, known, show, signing_client};
use crate::rig::{Rig, config};
use crate::signals::{ISSUER, done, start_in};
use crate::signed::{Signer, published};

const OKTA: &str = "https://acme.okta.example";
const OTHER: &str = "https://other.example";

async fn start(change: impl FnOnce(&mut Config)) -> Rig {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = with_clients(config(dir.path()));
    change(&mut config);
    start_in(dir, config).await
}

/// Signs user "7" in, and requests a logout. Returns the status after checking that it matches the
/// effect.
async fn log_out(rig: &Rig, proof: &str, user: Value) -> u16 {
    let new = json!({ "tenant": "acme", "session": unique(), "subject": "7" });
    done(rig, "/v1/SessionService/CreateSession", new).await;
    let answer = show(rig, proof, "POST", GLOBAL, &json!({ "sub_id": user })).await;
    let asked = json!({ "tenant": "acme", "subject": "7" });
    let left = done(rig, "/v1/SessionService/ListSessions", asked).await;
    assert_eq!(left["page"]["sessions"] == json!([]), answer.status == 204, "{answer:?}");
    answer.status
}

fn user_of(issuer: &str) -> Value {
    json!({ "format": "iss_sub", "iss": issuer, "sub": "7" })
}

/// Builds an `Authorization` header with a JWT in Okta's format.
fn signed(signer: &Signer, client: &str, issuer: &str) -> String {
    let claims = json!({ "iss": issuer, "sub": client, "aud": ISSUER, "jti": unique() });
    format!("Bearer {}", signer.sign_as("global-token-revocation+jwt", claims))
}

fn unique() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("n{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

#[tokio::test(flavor = "multi_thread")]
async fn without_access_control_a_bearer_must_still_be_a_key_with_the_role() {
    let rig = start(|_| {}).await;
    let role = admin::Grant { role: admin::Role::AuthServer.into(), tenant: "acme".to_owned() };
    let web = known(&rig, "web", 1, vec![role]).await;
    let mail = known(&rig, "mail", 2, Vec::new()).await;
    let user = json!({ "format": "opaque", "id": "7" });
    let keys = [("made-up", 401), ("jkey_made-up", 401), (mail.reveal(), 403), (web.reveal(), 204)];
    for (key, status) in keys {
        assert_eq!(log_out(&rig, &format!("Bearer {key}"), user.clone()).await, status);
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_sessions_and_a_repetition_are_logged_out_too() {
    let rig = start(|_| {}).await;
    let user = json!({ "sub_id": { "format": "opaque", "id": "carol" } });
    for _ in 0..2 {
        assert_eq!(show(&rig, OPS, "POST", GLOBAL, &user).await.status, 204);
    }
    let role = admin::Grant { role: admin::Role::AuthServer.into(), tenant: String::new() };
    let key = format!("Bearer {}", known(&rig, "web", 1, vec![role]).await.reveal());
    let misspelt = GLOBAL.replace("acme", "acne");
    assert_eq!(show(&rig, &key, "POST", &misspelt, &user).await.status, 404);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_provider_needs_no_setting_and_logs_out_only_its_own_users() {
    let okta = Signer::new("1", Algorithm::ES256);
    let (keys, _beside) = published(&[&okta], None);
    let apps = ["okta", "second-app"].map(|id| signing_client(id, &keys[0].file));
    let rig = start(|config| config.gateway_clients.extend(apps)).await;
    assert_eq!(log_out(&rig, &signed(&okta, "okta", OKTA), user_of(OTHER)).await, 404);
    assert_eq!(log_out(&rig, OPS, user_of(OTHER)).await, 403, "it may be a second provider");
    assert_eq!(log_out(&rig, &signed(&okta, "okta", OKTA), user_of(OKTA)).await, 204);
    assert_eq!(log_out(&rig, OPS, user_of(ISSUER)).await, 204);
    rig.stop().await;

    let rig = start(|_| {}).await;
    assert_eq!(log_out(&rig, OPS, user_of(OKTA)).await, 204, "the only one, with a secret");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_providers_a_setting_names_the_one_whose_users_are_the_subjects() {
    let [okta, other] = ["1", "2"].map(|id| Signer::new(id, Algorithm::ES256));
    let files = [&okta, &other].map(|signer| published(&[signer], None));
    let named = SubjectIssuer { tenant: "acme".to_owned(), issuer: OKTA.to_owned() };
    for (setting, statuses) in [(Vec::new(), [403, 403]), (vec![named], [404, 204])] {
        let rig = start(|config| {
            config.gateway_clients.push(signing_client("okta", &files[0].0[0].file));
            config.gateway_clients.push(signing_client("other", &files[1].0[0].file));
            config.subject_issuers = setting;
        })
        .await;
        let of_other = log_out(&rig, &signed(&other, "other", OTHER), user_of(OTHER)).await;
        let of_okta = log_out(&rig, &signed(&okta, "okta", OKTA), user_of(OKTA)).await;
        assert_eq!([of_other, of_okta], statuses);
        rig.stop().await;
    }
}
