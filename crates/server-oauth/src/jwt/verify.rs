//! Verifies tenants' signed access tokens (JWT) with public keys from files and URLs.
//!
//! A second `TokenVerifier` verifies the assertions of OAuth clients. There, each `tenant` is the
//! lookup key from `GatewayClient::keys_name` instead of a tenant's name.

use std::path::Path;
use std::sync::Arc;

use futures::future::join_all;
use jeton_core::ids::TenantId;
use jeton_raft::{Alarm, ProblemKind};
use jeton_server_base::calls::failures::{not_executed_failure, timed_out};
use jeton_server_base::files::reread;
use jeton_server_base::http_client::Transport;
use jeton_server_base::resources::threads::BlockingTaskRunner;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::fetch::FetchCause;
use super::key_set::KeySet;
pub use super::key_set::{KeySource, KeysError, TokenKeys};
use super::token::SignedToken;

/// Verifies tokens with the keys of all tenants. Clones share the keys.
#[derive(Clone, Default)]
pub struct TokenVerifier(Arc<[Arc<KeySet>]>);

/// The result of verifying a signature.
#[derive(Debug, PartialEq)]
pub(crate) enum Verification {
    /// Signed with one of the tenant's keys.
    Signed {
        /// The header's `typ`.
        kind: Option<String>,
        claims: Map<String, Value>,
    },
    /// The signature is invalid, so no recipient with the tenant's keys accepts the token.
    Forged,
    /// This node doesn't know the token's key, algorithm or issuer. The token may be genuine.
    Unknown,
    /// The issuer lists the token's key, but this node can't use it. The token may be genuine.
    UnusableKey,
}

impl TokenVerifier {
    /// Reads all configured files. URLs aren't called before [`Self::run_fetching`].
    pub fn open(configured: &[TokenKeys]) -> Result<Self, KeysError> {
        let key_sets = configured.iter().map(|config| KeySet::open(config).map(Arc::new));
        Ok(Self(key_sets.collect::<Result<_, _>>()?))
    }

    /// Rereads all files, and requests a fetch of all URLs.
    pub fn reload(&self) {
        for key_set in self.0.iter() {
            key_set.schedule.request();
            key_set.reread_file();
        }
    }

    /// Reloads the key files periodically. Returns at once if there are no keys.
    pub async fn run_reloading(&self) {
        if !self.0.is_empty() {
            let key_sets = Arc::clone(&self.0);
            reread::periodically(move || key_sets.iter().for_each(|keys| keys.reread_file())).await;
        }
    }

    /// Keeps fetching the keys of all URLs. Trusts the CAs in the file `authorities`, or the
    /// system's CAs if the path is empty.
    pub async fn run_fetching(&self, authorities: &Path) {
        let key_sets = self.0.iter().filter(|key_set| key_set.url().is_some());
        let fetches = key_sets.map(|key_set| async move {
            key_set.keep_fetching(&Transport::new(authorities)).await;
        });
        join_all(fetches).await;
    }

    /// Returns an alarm for the first failed fetch, or else for the first unusable key.
    pub fn alarm(&self) -> Option<Alarm> {
        self.fetch_alarm().or_else(|| self.key_alarm())
    }

    fn key_alarm(&self) -> Option<Alarm> {
        let problem = self.0.iter().find_map(|key_set| key_set.key_problem())?;
        let advice = "let the issuer sign with RSA of 2048 to 8192 bits, P-256, P-384, P-521 or \
                      Ed25519, and check its JWK set";
        Some(Alarm::new(ProblemKind::TokenKeysStale, problem).with_advice(advice))
    }

    fn fetch_alarm(&self) -> Option<Alarm> {
        let problem = self.0.iter().find_map(|key_set| key_set.fetch_problem())?;
        Some(Alarm::new(ProblemKind::TokenKeysStale, problem))
    }

    /// Whether any keys are configured for this tenant.
    pub(crate) fn has_tenant(&self, tenant: &str) -> bool {
        self.key_sets(tenant).next().is_some()
    }

    /// Whether the token's issuer has its keys at a URL, where a new one can appear at any time.
    pub(crate) fn fetches_keys_for(&self, tenant: &str, token: &str) -> bool {
        SignedToken::parse(token)
            .is_some_and(|token| self.fetched_key_sets(tenant, &token).next().is_some())
    }

    fn fetched_key_sets(
        &self,
        tenant: &str,
        token: &SignedToken,
    ) -> impl Iterator<Item = &Arc<KeySet>> {
        self.key_sets(tenant)
            .filter(|key_set| key_set.url().is_some() && key_set.config.matches_issuer(token))
    }

    fn key_sets(&self, tenant: &str) -> impl Iterator<Item = &Arc<KeySet>> {
        self.0.iter().filter(move |key_set| key_set.config.tenant == tenant)
    }

    /// Verifies the signature of an access token on `threads`, and fetches its issuer's keys if the
    /// token's key is unknown. Fails if they can't be fetched: the token may be genuine.
    pub(crate) async fn verify_access_token(
        &self,
        threads: &BlockingTaskRunner,
        tenant: &TenantId,
        token: &str,
        deadline: Instant,
    ) -> Result<Verification, Failure> {
        let Some(token) = SignedToken::parse(token) else { return Ok(Verification::Unknown) };
        let verification = self.verify_or_fetch(threads, tenant, Arc::new(token));
        timeout_at(deadline, verification).await.map_err(|_| timed_out().not_executed())?
    }

    async fn verify_or_fetch(
        &self,
        threads: &BlockingTaskRunner,
        tenant: &TenantId,
        token: Arc<SignedToken>,
    ) -> Result<Verification, Failure> {
        // Note the keys first, because a fetch may end during the verification.
        let fetched_sets: Vec<_> = self
            .fetched_key_sets(tenant.as_str(), &token)
            .map(|key_set| (key_set, key_set.keys.load_full()))
            .collect();
        let mut verification = self.verify_on(threads, tenant, &token).await?;
        let mut may_lack_key = false;
        for (key_set, tried_keys) in fetched_sets {
            if verification.is_signed() {
                break;
            }
            let id = &token.header.kid;
            if id.is_some() && tried_keys.iter().any(|key| key.id == *id) {
                key_set.refresh(FetchCause::WrongSignature).await;
            } else {
                may_lack_key |= !key_set.refresh(FetchCause::UnknownId).await;
            }
            if !Arc::ptr_eq(&tried_keys, &key_set.keys.load_full()) {
                verification = self.verify_on(threads, tenant, &token).await?;
            }
        }

        if may_lack_key && !verification.is_signed() {
            return Err(missing_key());
        }
        Ok(verification)
    }

    async fn verify_on(
        &self,
        threads: &BlockingTaskRunner,
        tenant: &TenantId,
        token: &Arc<SignedToken>,
    ) -> Result<Verification, Failure> {
        let verifier = self.clone();
        let owner = tenant.clone();
        let token = Arc::clone(token);
        threads.run(tenant, move || verifier.verify_parsed(owner.as_str(), &token)).await
    }

    /// Verifies a signature with the keys at hand. The caller must check times and audience.
    pub(crate) fn verify(&self, tenant: &str, token: &str) -> Verification {
        let Some(token) = SignedToken::parse(token) else { return Verification::Unknown };
        self.verify_parsed(tenant, &token)
    }

    fn verify_parsed(&self, tenant: &str, token: &SignedToken) -> Verification {
        let mut has_matching_key = false;
        let mut may_be_genuine = false;
        for key_set in self.key_sets(tenant) {
            for key in key_set.keys.load().iter().filter(|key| key.may_have_signed(token)) {
                has_matching_key |= key.is_usable();
                if !key.has_signed(token) {
                    continue;
                }
                if let Some(claims) = &token.claims
                    && key_set.config.matches_issuer(token)
                {
                    let kind = token.header.typ.clone();
                    return Verification::Signed { kind, claims: claims.0.clone() };
                }
                may_be_genuine = true;
            }
        }

        if self.key_sets(tenant).any(|key_set| key_set.mark_unusable_key(token)) {
            Verification::UnusableKey
        } else if has_matching_key && !may_be_genuine {
            Verification::Forged
        } else {
            Verification::Unknown
        }
    }
}

impl Verification {
    pub(crate) fn is_signed(&self) -> bool {
        matches!(self, Self::Signed { .. })
    }
}

/// Returns the failure for a token that may be genuine, but whose key this node can't get or use.
pub(crate) fn missing_key() -> Failure {
    let message = "this node lacks the issuer's key: `jeton cluster check` says why";
    not_executed_failure(Code::Unavailable, reason::NOT_POSSIBLE_NOW, message)
}
