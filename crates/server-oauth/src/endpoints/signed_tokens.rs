//! Signed access tokens (JWT). They are not stored here. A token is checked by its signature with
//! the tenant's `access_token_keys`, by its claims, and by later revocations.
//!
//! | signature | revocation | introspection |
//! |---|---|---|
//! | by an unknown key | 400 `unsupported_token_type`: it may stay valid | not active |
//! | wrong | 200: no recipient accepts it | not active |
//! | good, but no `jti`, client or `exp` to deny it by | as with an unknown key | as below |
//! | good, but no revocation could match a claim | denied by its `jti`, if it can be | not active |
//! | good | its `jti` is denied until it expires | by its claims and `CheckAccess` |
//!
//! ID tokens are signed with the same key. So only tokens that are marked as access tokens can be
//! active: by the type `at+jwt` or a `client_id` (RFC 9068), or by an `azp` with a scope.

use jeton_core::oauth_client::Reach;
use jeton_wire::pb::v1;
use serde_json::Value;
use tonic::Code;

use super::ClientRequest;
use super::error::OAuthError;
use super::revoke::fresh_name;
use super::visibility::TokenForm;
use crate::jwt::claims::Claims;
use crate::jwt::verify::Verified;

/// The result of a revocation.
pub(super) enum Denied {
    /// The token is invalid now, or always was.
    Dead,
    /// The token is not a JWT.
    NotSigned,
    /// The token may still be valid.
    MayLive,
    /// The token was issued to another client, and stays valid.
    Foreign,
}

/// Denies a signed access token by its `jti`, until it expires.
pub(super) async fn revoke(asked: &ClientRequest) -> Result<Denied, OAuthError> {
    let Some(token) = asked.signed() else { return Ok(Denied::NotSigned) };
    let claims = match asked.endpoints.token_keys.verify(asked.tenant.as_str(), token) {
        Verified::Signed { claims, .. } => Claims(claims),
        Verified::Forged => return Ok(Denied::Dead),
        Verified::Unknown => return Ok(Denied::MayLive),
    };
    let ends_s = claims.seconds("exp").ok().flatten();
    let (Ok(Some(jti)), Ok(Some(client)), Some(ends_s)) =
        (claims.id("jti"), claims.client(), ends_s)
    else {
        return Ok(Denied::MayLive);
    };
    if asked.client.revoke == Reach::Own && asked.client.id != client {
        return Ok(Denied::Foreign);
    }
    let denial = v1::RevokeAccessTokenRequest {
        tenant: asked.tenant.as_str().to_owned(),
        request: Some(fresh_name()?),
        jti,
        client,
        expires_at_unix_ms: Some((ends_s * 1_000.0).ceil() as u64),
    };
    match asked.ask(denial).await {
        Ok(answered) => match answered.outcome {
            Some(v1::revoke_access_token_response::Outcome::Result(_)) => Ok(Denied::Dead),
            _ => Err(OAuthError::server()),
        },
        // The token's expiry exceeds the tenant's maximum lifetime.
        Err(failure) if failure.code == Code::InvalidArgument => Ok(Denied::MayLive),
        Err(failure) => Err(failure.into()),
    }
}

/// Returns the introspection response, or `None` unless the token is an active signed access token.
pub(super) async fn introspected(asked: &ClientRequest) -> Result<Option<Value>, OAuthError> {
    let Some(token) = asked.signed() else { return Ok(None) };
    let verified = asked.endpoints.token_keys.verify(asked.tenant.as_str(), token);
    let Verified::Signed { kind, claims } = verified else { return Ok(None) };
    let claims = Claims(claims);
    let Ok(access) = claims.for_check() else { return Ok(None) };
    let is_access_token = claims.are_of_access_token(kind.as_deref());
    if !is_access_token || !claims.are_shown(TokenForm::Signed, &access.client, asked).await? {
        return Ok(None);
    }
    let question = v1::CheckAccessRequest {
        tenant: asked.tenant.as_str().to_owned(),
        tokens: vec![access],
        consistency: None,
    };
    let answered = asked.ask(question).await?;
    let position = answered.read.map_or(0, |read| read.position);
    match answered.answers.first().and_then(|access| access.verdict.as_ref()) {
        Some(v1::access::Verdict::Active(_)) => Ok(Some(claims.shown(asked, position, None))),
        _ => Ok(None),
    }
}
