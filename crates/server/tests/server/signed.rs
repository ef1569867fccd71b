//! Signed access tokens (JWT) at `/oauth2/revoke` and `/oauth2/introspect`, with the tenant's keys.

use jeton_server::config::TokenKeys;
use jeton_wire::pb::v1;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::oauth::{
    API, APP, INTROSPECT, OPS, PHOTOS, REVOKE, WEB, error, inactive, post, succeeded, with_clients,
};
use crate::reference_tokens::keep;
use crate::rig::{Rig, TENANT, config, creation, soon};

/// An authorization server's signing key.
pub struct Signer {
    id: &'static str,
    algorithm: Algorithm,
    key: EncodingKey,
}

impl Signer {
    pub fn new(id: &'static str, algorithm: Algorithm) -> Self {
        let kind = match algorithm {
            Algorithm::ES384 => &rcgen::PKCS_ECDSA_P384_SHA384,
            _ => &rcgen::PKCS_ECDSA_P256_SHA256,
        };
        let pair = rcgen::KeyPair::generate_for(kind).expect("a key").serialize_der();
        Self { id, algorithm, key: EncodingKey::from_ec_der(&pair) }
    }

    fn published(&self) -> Value {
        let mut key = Jwk::from_encoding_key(&self.key, self.algorithm).expect("a public key");
        key.common.key_id = Some(self.id.to_owned());
        serde_json::to_value(key).expect("JSON")
    }

    /// Signs a token with `claims`, adding defaults for the other claims that RFC 9068 requires.
    pub fn sign(&self, claims: Value) -> String {
        self.sign_as("JWT", claims)
    }

    /// Signs a token like [`Self::sign`], with `kind` as its `typ` header.
    pub fn sign_as(&self, kind: &str, claims: Value) -> String {
        let now = jsonwebtoken::get_current_timestamp();
        let mut all = json!({
            "iss": "https://auth", "aud": ["https://photos"], "sub": "alice", "client_id": "web",
            "jti": "7f3a", "iat": now - 60, "exp": now + 600, "scope": "read",
        });
        for (name, value) in claims.as_object().expect("an object") {
            all[name] = value.clone();
        }
        all.as_object_mut().expect("an object").retain(|_, value| !value.is_null());
        let mut header = Header::new(self.algorithm);
        (header.kid, header.typ) = (Some(self.id.to_owned()), Some(kind.to_owned()));
        jsonwebtoken::encode(&header, &all, &self.key).expect("signed")
    }
}

/// Starts a server that trusts the signers' keys. The key file has a BOM and CRLF, as if saved by a
/// Windows editor.
pub async fn start(signers: &[&Signer]) -> (Rig, TempDir) {
    start_for(signers, None).await
}

/// Writes the signers' keys to a JWKS file. Returns the setting for the file, and its directory.
#[allow(clippy::disallowed_methods, reason = "an editor writes the file")]
pub fn published(signers: &[&Signer], issuer: Option<&str>) -> (Vec<TokenKeys>, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("keys.json");
    let mut keys: Vec<_> = signers.iter().map(|signer| signer.published()).collect();
    keys.push(json!({ "kty": "of next year", "kid": "later" }));
    let set = format!("\u{feff}{}\r\n", json!({ "keys": keys }));
    std::fs::write(&file, set).expect("written");
    let issuer = issuer.map(str::to_owned);
    (vec![TokenKeys { tenant: TENANT.to_owned(), file, issuer }], dir)
}

/// Starts a server that trusts the signers' keys, optionally for one issuer only.
async fn start_for(signers: &[&Signer], issuer: Option<&str>) -> (Rig, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = with_clients(config(dir.path()));
    let (keys, beside) = published(signers, issuer);
    config.access_token_keys = keys;
    let rig = Rig::start_with(dir, config).await;
    rig.create_tenant().await;
    (rig, beside)
}

/// Returns whether `CheckAccess` reports the token with this `jti` and client as active.
async fn is_active(rig: &Rig, jti: &str, client: &str) -> bool {
    let claims = v1::AccessClaims { jti: jti.into(), client: client.into(), ..Default::default() };
    let tenant = TENANT.to_owned();
    let question = v1::CheckAccessRequest { tenant, tokens: vec![claims], consistency: None };
    let response = rig.revocations().check_access(soon(question)).await.expect("an answer");
    matches!(response.into_inner().answers[0].verdict, Some(v1::access::Verdict::Active(_)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_token_is_denied_by_its_name_for_whom_it_was_issued_to() {
    let old = Signer::new("1", Algorithm::ES256);
    let new = Signer::new("2", Algorithm::ES384);
    let (rig, _keys) = start(&[&old, &new]).await;
    for (signer, jti) in [(&old, "a"), (&new, "b")] {
        let form = format!("token={}", signer.sign(json!({ "jti": jti })));
        error(&post(&rig, REVOKE, APP, &form).await, 400, "invalid_grant");
        assert!(is_active(&rig, jti, "web").await, "another client's token is not hit");
        assert_eq!(post(&rig, INTROSPECT, WEB, &form).await.json()["active"], true);
        succeeded(&post(&rig, REVOKE, WEB, &form).await);
        assert!(!is_active(&rig, jti, "web").await);
        assert!(is_active(&rig, jti, "app").await, "one of another client, with the same name");
        for client in [WEB, API, PHOTOS] {
            inactive(&post(&rig, INTROSPECT, client, &form).await);
        }
        succeeded(&post(&rig, REVOKE, WEB, &form).await);
    }
    let others = format!("token={}", new.sign(json!({ "jti": "c", "client_id": "app" })));
    succeeded(&post(&rig, REVOKE, OPS, &others).await);
    assert!(!is_active(&rig, "c", "app").await, "who may revoke any");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_denied_that_the_tenants_keys_did_not_sign() {
    let known = Signer::new("1", Algorithm::ES384);
    let forger = Signer::new("1", Algorithm::ES384);
    let unknown = Signer::new("2", Algorithm::ES384);
    let (rig, _keys) = start(&[&known]).await;
    let forged = format!("token={}", forger.sign(json!({})));
    succeeded(&post(&rig, REVOKE, WEB, &forged).await);
    inactive(&post(&rig, INTROSPECT, API, &forged).await);
    let foreign = format!("token={}", unknown.sign(json!({})));
    error(&post(&rig, REVOKE, WEB, &foreign).await, 400, "unsupported_token_type");
    inactive(&post(&rig, INTROSPECT, API, &foreign).await);
    assert!(is_active(&rig, "7f3a", "web").await, "no key of the tenant's has signed it");
    // A token that can't be denied until its expiry is not reported as revoked.
    for claims in [
        json!({ "jti": null }),
        json!({ "client_id": null }),
        json!({ "exp": null }),
        json!({ "exp": 99_999_999_999_u64 }),
        json!({ "jti": "x".repeat(300) }),
    ] {
        let form = format!("token={}", known.sign(claims.clone()));
        let answer = post(&rig, REVOKE, WEB, &form).await;
        error(&answer, 400, "unsupported_token_type");
    }
    assert!(is_active(&rig, "7f3a", "web").await);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_whose_server_signs_with_one_key_are_distinguished_by_their_issuer() {
    let signer = Signer::new("1", Algorithm::ES384);
    let (rig, _keys) = start_for(&[&signer], Some("https://auth")).await;
    for issuer in [json!("https://auth/other"), json!(null), json!(["https://auth"])] {
        let others = format!("token={}", signer.sign(json!({ "iss": issuer })));
        error(&post(&rig, REVOKE, WEB, &others).await, 400, "unsupported_token_type");
        inactive(&post(&rig, INTROSPECT, API, &others).await);
    }
    assert!(is_active(&rig, "7f3a", "web").await, "another tenant's token has this name");
    let own = format!("token={}", signer.sign(json!({})));
    assert_eq!(post(&rig, INTROSPECT, API, &own).await.json()["active"], true);
    succeeded(&post(&rig, REVOKE, WEB, &own).await);
    assert!(!is_active(&rig, "7f3a", "web").await);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_revoked_as_a_reference_token_is_not_refused_as_a_signed_one() {
    let signer = Signer::new("1", Algorithm::ES384);
    let (rig, _keys) = start(&[&signer]).await;
    let token = signer.sign(json!({ "client_id": "app" }));
    keep(&rig, 20, &token, json!({ "client_id": "web" }).to_string().as_bytes()).await;
    let form = format!("token={token}");
    succeeded(&post(&rig, REVOKE, WEB, &form).await);
    assert!(is_active(&rig, "7f3a", "app").await, "its name is another client's");
    error(&post(&rig, REVOKE, WEB, &form).await, 400, "invalid_grant");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_token_is_active_as_long_as_it_and_the_store_say_so() {
    let signer = Signer::new("1", Algorithm::ES384);
    let (rig, _keys) = start(&[&signer]).await;
    let ask = async |client: &str, claims: Value| {
        post(&rig, INTROSPECT, client, &format!("token={}", signer.sign(claims))).await
    };
    let members = ask(PHOTOS, json!({})).await.json();
    let seen = json!([members["active"], members["sub"], members["scope"], members["token_type"]]);
    assert_eq!(seen, json!([true, "alice", "read", "Bearer"]), "{members}");
    assert_eq!(ask(API, json!({ "cnf": { "jkt": "k" } })).await.json()["token_type"], "DPoP");
    for (client, claims) in [
        (PHOTOS, json!({ "aud": "https://mail" })),
        (API, json!({ "exp": 1_700_000_000 })),
        (API, json!({ "nbf": 99_999_999_999_u64 })),
        // An ID token: signed by the same key, and for the client alone.
        (API, json!({ "client_id": null, "aud": "web", "azp": "web" })),
        (APP, json!({})),
    ] {
        inactive(&ask(client, claims.clone()).await);
    }
    let family =
        rig.tokens().create_family(soon(creation(1))).await.expect("an answer").into_inner();
    let subject = creation(1).subject;
    let now = jsonwebtoken::get_current_timestamp();
    let position = family.position.to_string();
    let made = [
        json!({ "sub": subject, "jpos": position, "iat": now }),
        json!({ "sub": subject, "jpos": position, "iat": now + 300 }),
        json!({ "sub": subject, "jti": "x".repeat(300) }),
    ];
    for claims in &made {
        assert_eq!(ask(API, claims.clone()).await.json()["active"], true, "{claims}");
    }
    inactive(&ask(API, json!({ "iat": now + 300 })).await);
    // This token was issued before the cluster was created.
    inactive(&ask(API, json!({ "jpos": position, "iat": now - 300 })).await);
    let everywhere = v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: Some(v1::RequestName { id: vec![9; 16].into(), age_ms: 0 }),
        subject,
        ..Default::default()
    };
    rig.revocations().revoke_where(soon(everywhere)).await.expect("an answer");
    for claims in made {
        inactive(&ask(API, claims).await);
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_whose_ids_are_numbers_is_revoked_like_any_other() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (rig, _keys) = start(&[&signer]).await;
    let form = format!("token={}", signer.sign(json!({ "sub": 42, "client_id": 7, "jti": 1001 })));
    assert_eq!(post(&rig, INTROSPECT, API, &form).await.json()["active"], true);
    succeeded(&post(&rig, REVOKE, OPS, &form).await);
    assert!(!is_active(&rig, "1001", "7").await);
    inactive(&post(&rig, INTROSPECT, API, &form).await);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_an_expiry_stays_active() {
    let signer = Signer::new("1", Algorithm::ES256);
    let (rig, _keys) = start(&[&signer]).await;
    let form = format!("token={}", signer.sign(json!({ "exp": null })));
    assert_eq!(post(&rig, INTROSPECT, API, &form).await.json()["active"], true);
    rig.stop().await;
}
