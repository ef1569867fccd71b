//! Decides which access tokens and claims a client may introspect (RFC 7662 §2.2).

use jeton_core::ids::UnixMs;
use jeton_core::limits::ACCESS_SKEW;
use jeton_core::oauth_client::{OauthKind as ClientKind, Reach};
use jeton_raft::LocalChecks;
use jeton_server_base::calls::local_state::{caller_clock, cluster_time};
use serde_json::{Value, json};

use super::{ClientRequest, OAuthError};
use crate::jwt::claims::Claims;

/// Where the claims of an access token come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenForm {
    /// A signed JWT, which contains its own claims.
    Signed,
    /// A reference token, whose claims are stored in a record.
    Reference,
}

impl Claims {
    /// Returns whether the token's time claims (`exp`, `nbf`, `iat`) are valid now, on the later of
    /// the hosts' clocks and the cluster's.
    async fn is_current(
        &self,
        form: TokenForm,
        request: &ClientRequest,
    ) -> Result<bool, OAuthError> {
        // Check `iat` only for signed tokens, because it decides whether a revocation applies to
        // them. For a reference token, the log position of its record decides that.
        let checks_iat = form == TokenForm::Signed && self.0.contains_key("iat");
        let has_validity_period = self.0.contains_key("exp") || self.0.contains_key("nbf");
        let has_guard_rules = form == TokenForm::Signed && request.is_gateway_check;
        if !checks_iat && !has_validity_period && !has_guard_rules {
            return Ok(true);
        }

        let node = &request.endpoints.dispatcher.services().node;
        let clock = caller_clock(node)?;
        let is_valid_at = |cluster_now: UnixMs| {
            let now = clock.at(cluster_now).latest();
            // Like a guard, a gateway allows the issuer's clock to be ahead.
            let issuer_time = if request.is_gateway_check { now.plus(ACCESS_SKEW) } else { now };
            self.has_begun_by(issuer_time)
                && self.is_unexpired_at(now)
                && (!checks_iat || self.was_issued_by(now))
                && (!has_guard_rules || self.meets_guard_rules_at(now))
        };

        // Avoid asking the leader for the cluster's time. This node's estimate is precise enough
        // unless the token is about to expire.
        if let Some(point) = node.local_checks().local_read_point(None)
            && is_valid_at(point.now)
            && is_valid_at(point.now.plus(LocalChecks::EXPIRY_MARGIN))
        {
            return Ok(true);
        }

        Ok(is_valid_at(cluster_time(node, request.deadline).await?))
    }

    /// Whether the caller may use the token. A resource server may only use tokens with its name in
    /// `aud`.
    fn is_meant_for(&self, caller_kind: &ClientKind) -> bool {
        let ClientKind::ResourceServer { audience } = caller_kind else { return true };
        self.audiences().any(|aud| aud == &**audience)
    }

    /// Returns whether the requesting client may see the token, and the token is valid now.
    /// `token_client` is the client to which the token was issued.
    pub(super) async fn is_active_for(
        &self,
        form: TokenForm,
        token_client: &str,
        request: &ClientRequest,
    ) -> Result<bool, OAuthError> {
        let is_allowed =
            request.client.introspect == Reach::Any || request.client.id == token_client;
        let is_visible = is_allowed && self.is_meant_for(&request.client.kind);
        Ok(is_visible && self.is_current(form, request).await?)
    }

    /// Builds the response for an active token. Times are rounded to whole seconds without
    /// extending the validity. `expires_at_s` is an upper bound for `exp`.
    pub(super) fn into_introspection(
        self,
        request: &ClientRequest,
        position: u64,
        expires_at_s: Option<u64>,
    ) -> Value {
        let claim_seconds = |name| self.claim_seconds(name).ok().flatten();
        let exp_s = claim_seconds("exp").map(|s| s as u64);
        let nbf_s = claim_seconds("nbf");

        let Self(mut members) = self;
        members.insert("active".to_owned(), json!(true));
        if let Some(nbf_s) = nbf_s {
            members.insert("nbf".to_owned(), json!(nbf_s.ceil() as u64));
        }
        if let Some(expires_at_s) = expires_at_s.into_iter().chain(exp_s).min() {
            members.insert("exp".to_owned(), json!(expires_at_s));
        }

        // A token that is bound to a DPoP key needs proof of possession, so report its `token_type`
        // as `DPoP`, whatever its claims state (RFC 9449 §6.2).
        if members.get("cnf").is_some_and(|cnf| cnf["jkt"].is_string()) {
            members.insert("token_type".to_owned(), json!("DPoP"));
        }
        members.entry("token_type").or_insert_with(|| json!("Bearer"));

        members.insert("jeton_tenant".to_owned(), json!(request.tenant.as_str()));
        members.insert("jeton_position".to_owned(), json!(position.to_string()));
        Value::Object(members)
    }
}
