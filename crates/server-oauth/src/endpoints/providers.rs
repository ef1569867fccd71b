//! Decides whether a user that is named by `iss` and `sub` (RFC 9493 §3.2.3) is a subject of a
//! tenant. A tenant has one namespace, and user "7" of one identity provider is not user "7"
//! of another.
//!
//! | `iss` is | `sub` is accepted as the tenant's subject |
//! |---|---|
//! | the tenant's own issuer | always |
//! | another one, and `subject_issuers` names the tenant | if the setting names this issuer |
//! | another one, without the setting | if the caller is the tenant's only provider |

use std::sync::Arc;

use jeton_core::ids::TenantId;
use jeton_core::issuer;
use jeton_core::oauth_client::Reach;
use jeton_server_base::calls::failures::{not_executed_failure, not_found_failure};
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tonic::Code;

use super::settings::GatewayClient;
use super::{Endpoints, admin};

/// The caller of the Global Token Revocation endpoint, with the details that determine which
/// identity provider's users it may log out.
#[derive(Default)]
pub(super) struct GlobalRevocationCaller {
    /// The OAuth client, or `None` if the caller used an API key.
    pub(super) client: Option<Arc<GatewayClient>>,
    /// The `iss` of the caller's assertion.
    pub(super) issuer: Option<String>,
}

impl GlobalRevocationCaller {
    /// Checks that a user id (`sub`) from the identity provider `issuer` means the same user as the
    /// tenant's subject with that id. Fails if it could mean a different user.
    pub(super) fn check_issuer(
        &self,
        endpoints: &Endpoints,
        tenant: &TenantId,
        issuer: &str,
    ) -> Result<(), Failure> {
        let matches_issuer = |url: &str| url.trim_end_matches('/') == issuer.trim_end_matches('/');
        let node = &endpoints.dispatcher.services().node;
        let tenant_issuer = read_state(node, |rows, _| issuer::load(rows, tenant))?;
        let configured_issuers =
            endpoints.subject_issuers.iter().filter(|entry| entry.tenant == tenant.as_str());

        let is_own_issuer = tenant_issuer.is_some_and(|stored| matches_issuer(&stored.issuer.url));
        let is_configured = configured_issuers.clone().any(|entry| matches_issuer(&entry.issuer));
        if is_own_issuer || is_configured {
            return Ok(());
        }

        // Refuse if `subject_issuers` lists only other issuers for this tenant, or if the caller's
        // own assertion names a different issuer than the user's.
        let lists_other_issuers = configured_issuers.count() > 0;
        let caller_has_other_issuer =
            self.issuer.as_deref().is_some_and(|url| !matches_issuer(url));
        if lists_other_issuers || caller_has_other_issuer {
            return Err(not_found_failure(
                "nobody was logged out: sub_id names a user of an issuer whose users are not this \
                 tenant's subjects; an operator can add it to subject_issuers",
            ));
        }

        // `subject_issuers` has no entry for this tenant. Trust the caller only if no other client
        // of the tenant could be an identity provider.
        if self.has_other_provider(endpoints, tenant)? {
            let message = "nobody was logged out: this tenant has another client that may be \
                         an identity provider, so an operator must set subject_issuers to the \
                         issuer whose users are its subjects";
            return Err(not_executed_failure(
                Code::PermissionDenied,
                reason::PERMISSION_DENIED,
                message,
            ));
        }
        Ok(())
    }

    /// Returns whether the tenant has a client besides the caller that may revoke any token. Such a
    /// client could be a second identity provider.
    ///
    /// If the caller's assertion names an identity provider as its `iss`, only clients with other
    /// public keys than the caller's count. Clients that share their keys are apps of the same
    /// provider.
    fn has_other_provider(
        &self,
        endpoints: &Endpoints,
        tenant: &TenantId,
    ) -> Result<bool, Failure> {
        let mut candidates =
            endpoints.clients.in_tenant(tenant).filter(|other| other.revoke == Reach::Any);
        if self.issuer.is_some()
            && let Some(caller) = &self.client
        {
            return Ok(candidates.any(|other| other.keys.is_some() && other.keys != caller.keys));
        }

        let is_other_than_caller =
            |id: &str| self.client.as_ref().is_none_or(|caller| caller.id != id);
        if candidates.any(|other| is_other_than_caller(&other.id)) {
            return Ok(true);
        }

        let stored_clients = admin::stored_clients(&endpoints.dispatcher.services().node, None)?;
        let mut tenant_clients =
            stored_clients.iter().filter(|(client_tenant, _, _)| client_tenant == tenant);
        Ok(tenant_clients.any(|(_, id, other)| {
            other.client.revoke == Reach::Any && is_other_than_caller(id.as_str())
        }))
    }
}
