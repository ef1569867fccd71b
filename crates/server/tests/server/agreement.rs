//! Revokes logins at random, and checks that `CheckAccess`, introspection and views agree.
//!
//! `JETON_AGREEMENT_SEEDS=100` tries more seeds.

use std::time::Duration;

use jeton_client::{
    Access, Claims, Client, ClientId, Config, Consistency, Cut, Entropy as _, Error, Issued,
    NewFamily, NewSession, RevocationView, SeededEntropy, SubjectId, Suspendable, Tenant, UnixMs,
    ViewOptions,
};
use jeton_core::text::hex;
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};

use crate::oauth::{
    API_AUTH, INTROSPECT, OPS_AUTH, REVOKE, assert_revocation_ok, post, with_clients,
};
use crate::signed::{Signer, write_jwks};
use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, config};

/// The number of ways in which [`Fixture::end_login`] can revoke or suspend a login.
const REVOCATION_METHODS: usize = 14;
/// How many of the newest logins are checked after each revocation.
const RECENT_LOGINS: usize = 6;

/// A login with one access token. Its ids are numeric, so claims can encode them as numbers.
struct Login {
    /// One id that serves as the token's `jti`, the session id and the grant id.
    id: String,
    subject: String,
    client: String,
    device: String,
    issued_token: Issued,
    issued_at: UnixMs,
    has_family_claim: bool,
    has_session_claim: bool,
    has_device_claim: bool,
    /// The form body of the token's introspection request.
    introspection_body: String,
}

impl Login {
    fn claims(&self) -> Claims<'_> {
        Claims {
            jti: Some(&self.id),
            subject: Some(&self.subject),
            client: Some(&self.client),
            device: self.has_device_claim.then_some(self.device.as_str()),
            session: self.has_session_claim.then_some(self.id.as_str()),
            family: self.has_family_claim.then_some(self.issued_token.family),
            position: Some(self.issued_token.position),
            issued_at: Some(self.issued_at),
        }
    }
}

struct Fixture {
    server: TestServer,
    signer: Signer,
    tenant: Tenant,
    random: SeededEntropy,
    logins: Vec<Login>,
}

impl Fixture {
    fn random_below(&self, limit: usize) -> usize {
        let mut byte = [0];
        self.random.fill(&mut byte).expect("a random byte");
        usize::from(byte[0]) % limit
    }

    fn recent_logins(&self) -> &[Login] {
        &self.logins[self.logins.len().saturating_sub(RECENT_LOGINS)..]
    }

    /// Creates a random login. `parent` is the index of an earlier login whose family becomes the
    /// parent of the new family.
    async fn log_in(&mut self, parent: Option<usize>) -> Result<(), Error> {
        let id = self.logins.len().to_string();
        // Use only three subjects, three clients and three devices, so that one revocation affects
        // several logins.
        let [mut subject, client, device] =
            [3, 3, 3].map(|limit| self.random_below(limit).to_string());
        let parent = parent.map(|index| &self.logins[index]);
        if let Some(parent) = parent {
            subject.clone_from(&parent.subject);
        }

        let session = NewSession::new(&id, &subject).device(&device);
        self.tenant.create_session(session, TEST_TIMEOUT).await?;
        let mut family = NewFamily::new(&subject, &client).session(&id).grant(&id);
        family = family.ip(&format!("192.0.2.{device}"));
        if let Some(parent) = parent {
            family = family.parent(parent.issued_token.family);
        }

        let mut login = Login {
            id,
            subject,
            client,
            device,
            issued_token: self.tenant.create_family(family, TEST_TIMEOUT).await?,
            issued_at: UnixMs(jsonwebtoken::get_current_timestamp() * 1_000),
            has_family_claim: self.random_below(4) > 0,
            has_session_claim: self.random_below(4) > 0,
            has_device_claim: self.random_below(2) > 0,
            introspection_body: String::new(),
        };
        login.introspection_body = format!("token={}", self.sign(&login));
        self.logins.push(login);
        Ok(())
    }

    fn sign(&self, login: &Login) -> String {
        let text_or_number = |id: Option<&str>| -> Value {
            match self.random_below(2) {
                0 => json!(id),
                _ => json!(id.map(|digits| digits.parse::<u64>().expect("digits"))),
            }
        };

        let claims = login.claims();
        let mut jwt_claims = json!({
            "jti": text_or_number(claims.jti),
            "sub": text_or_number(claims.subject),
            "sid": text_or_number(claims.session),
            "client_id": null,
            "jeton_device": text_or_number(claims.device),
            "jeton_family": claims.family.map(|family| hex::encode(&family.0)),
            "jpos": text_or_number(Some(&login.issued_token.position.0.to_string())),
            "iat": login.issued_at.0 / 1_000,
        });
        // The client may be named by either of two claims.
        jwt_claims[["client_id", "azp"][self.random_below(2)]] = text_or_number(claims.client);
        self.signer.sign(jwt_claims)
    }

    /// Revokes or suspends a login in the way that `method` selects. After a suspension, returns
    /// the target that must be resumed.
    async fn end_login(&self, login: &Login, method: usize) -> Result<Option<Suspendable>, Error> {
        let tenant = &self.tenant;
        let revoke =
            async |criteria| tenant.revoke_where(criteria, TEST_TIMEOUT).await.map(|_| None);
        let suspend = async |target: Suspendable| {
            tenant.suspend(target.clone(), None, TEST_TIMEOUT).await.map(|_| Some(target))
        };
        let Login { id, subject, client, device, issued_token, .. } = login;

        match method {
            0 => revoke(Cut::of_subject(subject)).await,
            1 => revoke(Cut::of_client(client)).await,
            2 => revoke(Cut::of_device(device)).await,
            3 => revoke(Cut::of_session(id)).await,
            4 => revoke(Cut::of_grant(id)).await,
            5 => revoke(Cut::of_whole_tenant()).await,
            6 => revoke(Cut::of_subject(subject).ip(&format!("192.0.2.{device}"))).await,
            7 => revoke(Cut::of_subject(subject).except_session(id)).await,
            8 => tenant.revoke_family(issued_token.family, None, TEST_TIMEOUT).await.map(|_| None),
            9 => tenant.end_session(id, None, TEST_TIMEOUT).await.map(|_| None),
            10 => tenant.require_reauthentication(subject, None, TEST_TIMEOUT).await.map(|_| None),
            11 => suspend(Suspendable::Subject(SubjectId::new(subject).expect("an id"))).await,
            12 => suspend(Suspendable::Client(ClientId::new(client).expect("an id"))).await,
            _ => {
                assert_revocation_ok(
                    &post(&self.server, REVOKE, OPS_AUTH, &login.introspection_body).await,
                );
                Ok(None)
            }
        }
    }

    /// Asserts that `CheckAccess`, introspection and a view agree on the tokens of the newest
    /// logins. Returns whether each token is active.
    async fn assert_checks_agree(&self, step: &str) -> Result<Vec<bool>, Error> {
        let claims: Vec<_> = self.recent_logins().iter().map(Login::claims).collect();
        let check_response =
            self.tenant.check_access(&claims, Consistency::Linearizable, TEST_TIMEOUT).await?;
        let view = self.fresh_view().await?;

        for (login, access) in self.recent_logins().iter().zip(&check_response.value) {
            let claims = login.claims();
            let is_active = *access == Access::Active;
            let introspection =
                post(&self.server, INTROSPECT, API_AUTH, &login.introspection_body).await.json();
            assert_eq!(introspection["active"], is_active, "{step}: {claims:?} is {access:?}");

            // Compare with the view only if the token has a family claim and a session claim.
            // Unlike the cluster, a view can't look up which login a token belongs to.
            if login.has_family_claim && login.has_session_claim {
                let is_allowed_by_view = view.check_or_ask(&claims, TEST_TIMEOUT).await?.allows();
                assert!(
                    is_active || !is_allowed_by_view,
                    "{step}: a view admits {claims:?}, {access:?}"
                );
            }
        }
        Ok(check_response.value.iter().map(|access| *access == Access::Active).collect())
    }

    /// Opens a view, and waits until it reflects all earlier writes.
    async fn fresh_view(&self) -> Result<RevocationView, Error> {
        let probe_every = Duration::from_millis(20);
        let view = self.tenant.view(ViewOptions { probe_every, ..ViewOptions::default() })?;
        view.fresh(view.position(), TEST_TIMEOUT).await?;
        Ok(view)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_denied_by_the_access_check_are_also_denied_by_introspection_and_views()
-> Result<(), Error> {
    let signer = Signer::new("1", Algorithm::ES256);
    let (keys, _keys_dir) = write_jwks(&[&signer], None);
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = with_clients(config(dir.path()));
    config.access_token_keys = keys;
    config.sweep_every_ms = 10;
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;
    let tenant = Client::connect(Config::new([server.addr.to_string()])).await?.tenant(TENANT)?;
    let mut fixture =
        Fixture { server, signer, tenant, random: SeededEntropy::new(0), logins: Vec::new() };

    let seeds = std::env::var("JETON_AGREEMENT_SEEDS");
    for seed in 0..seeds.map_or(2, |seeds| seeds.parse().expect("a number")) {
        fixture.random = SeededEntropy::new(seed);
        let mut methods: Vec<_> = (0..REVOCATION_METHODS).collect();
        let mut results = Vec::new();
        while !methods.is_empty() {
            let method = methods.swap_remove(fixture.random_below(methods.len()));

            // Create two logins. In half of the cases, the second is a child of the first.
            let first_login_index = fixture.logins.len();
            fixture.log_in(None).await?;
            fixture.log_in((fixture.random_below(2) == 0).then_some(first_login_index)).await?;

            // End the first login in two of three cases, and otherwise the second.
            let suspended = fixture
                .end_login(&fixture.logins[first_login_index + fixture.random_below(3) / 2], method)
                .await?;
            results
                .extend(fixture.assert_checks_agree(&format!("seed {seed}, way {method}")).await?);
            if let Some(target) = suspended {
                fixture.tenant.resume(target, TEST_TIMEOUT).await?;
            }
        }

        // The run must have seen both active and denied tokens.
        assert!(results.contains(&true) && results.contains(&false), "seed {seed}");
    }

    drop(fixture.tenant);
    fixture.server.stop().await;
    Ok(())
}
