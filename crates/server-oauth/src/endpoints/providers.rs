//! Decides whether a user that is named by `iss` and `sub` (RFC 9493 §3.2.3) is a subject of a
//! tenant. A tenant has one namespace, and user "7" of one identity provider is not user "7"
//! of another.
//!
//! | `iss` is | `sub` is the subject |
//! |---|---|
//! | the tenant's own issuer | always |
//! | another one, and `subject_issuers` names the tenant | if the setting names this issuer |
//! | another one, without the setting | if the caller is the tenant's only provider |

use std::sync::Arc;

use jeton_core::ids::TenantId;
use jeton_core::issuer;
use jeton_core::oauth_client::Reach;
use jeton_server_base::calls::failures::{nothing, unexecuted};
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tonic::Code;

use super::settings::GatewayClient;
use super::{Endpoints, admin};

/// The caller of Global Token Revocation, as a possible identity provider.
#[derive(Default)]
pub(super) struct Provider {
    /// The OAuth client, or `None` if the caller used an API key.
    pub(super) client: Option<Arc<GatewayClient>>,
    /// The `iss` of the caller's assertion.
    pub(super) issuer: Option<String>,
}

impl Provider {
    /// Fails unless the users of `issuer` are the subjects of the tenant.
    pub(super) fn check_issuer(
        &self,
        endpoints: &Endpoints,
        tenant: &TenantId,
        issuer: &str,
    ) -> Result<(), Failure> {
        let is_named = |url: &str| url.trim_end_matches('/') == issuer.trim_end_matches('/');
        let node = &endpoints.dispatcher.services().node;
        let own = read_state(node, |rows, _| issuer::of(rows, tenant))?;
        let listed = endpoints.subject_issuers.iter().filter(|it| it.tenant == tenant.as_str());
        if own.is_some_and(|own| is_named(&own.issuer.url))
            || listed.clone().any(|it| is_named(&it.issuer))
        {
            return Ok(());
        }
        if listed.count() > 0 || self.issuer.as_deref().is_some_and(|own| !is_named(own)) {
            return Err(nothing(
                "nobody was logged out: sub_id names a user of an issuer whose users are not this \
                 tenant's subjects; an operator can add it to subject_issuers",
            ));
        }
        if self.has_rival(endpoints, tenant)? {
            let words = "nobody was logged out: this tenant has another client that may be \
                         an identity provider, so an operator must set subject_issuers to the \
                         issuer whose users are its subjects";
            return Err(unexecuted(Code::PermissionDenied, reason::PERMISSION_DENIED, words));
        }
        Ok(())
    }

    /// Whether another client of the tenant may be another provider. For a caller that has signed
    /// as a provider, only clients with other keys count: two apps of one provider share theirs.
    fn has_rival(&self, endpoints: &Endpoints, tenant: &TenantId) -> Result<bool, Failure> {
        let mut all = endpoints.clients.of_tenant(tenant).filter(|it| it.revoke == Reach::Any);
        if let Some(own) = self.client.as_ref().filter(|_| self.issuer.is_some()) {
            return Ok(all.any(|it| it.keys.is_some() && it.keys != own.keys));
        }
        let is_other = |id: &str| self.client.as_ref().is_none_or(|own| own.id != id);
        if all.any(|it| is_other(&it.id)) {
            return Ok(true);
        }
        let kept = admin::kept(&endpoints.dispatcher.services().node, None)?;
        let mut kept = kept.iter().filter(|(of, _, _)| of == tenant);
        Ok(kept.any(|(_, id, it)| it.client.revoke == Reach::Any && is_other(id.as_str())))
    }
}
