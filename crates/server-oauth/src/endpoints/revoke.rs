//! Token revocation, RFC 7009.
//!
//! | case | response |
//! |---|---|
//! | the client may not revoke | 400 `unauthorized_client` |
//! | no `token` | 400 `invalid_request` |
//! | another tenant's, forged, unknown or swept token | 200: it is not valid anyway (§2.2) |
//! | the same, with quotes, a line end or `Bearer` around it | 400 `invalid_request` |
//! | a signed token (JWT) that can't be denied here | 400 `unsupported_token_type` (§2.2.1) |
//! | another client's, and the client may only revoke its own | 400 `invalid_grant` (§2.1) |
//! | any genuine token of a family, also a spent one | 200: the family is revoked, everywhere |
//! | a reference access token | 200: its record is deleted |
//! | a signed access token | 200: its `jti` is denied |
//! | no quorum | 503, `Retry-After` (§2.2.1) |

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use jeton_core::oauth_client::Reach;
use jeton_core::read;
use jeton_server_base::calls::failures::unreadable;
use jeton_server_base::resources::random::random;
use jeton_wire::decode;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::refusal::Code;

use super::error::{NEVER_KEPT, OAuthError};
use super::signed_tokens::{self, Denied};
use super::{ClientRequest, reference_tokens};

pub(super) async fn revoke(asked: &ClientRequest) -> Result<Response, OAuthError> {
    let token = asked.token()?;
    let kept = async {
        let Some(token) = token else { return Ok(false) };
        revoke_kept(asked, token).await
    };
    // A stored opaque token may also be a signed JWT. With local checks each revocation waits, so
    // run both concurrently.
    let (was_kept, denied) = tokio::join!(kept, signed_tokens::revoke(asked));
    let was_kept = was_kept?;
    if !was_kept && asked.is_pasted() {
        return Err(OAuthError::pasted());
    }
    match denied? {
        Denied::MayLive if !was_kept => Err(OAuthError::signed_token()),
        Denied::Foreign if !was_kept => Err(asked.refuse_foreign_token()),
        _ => Ok(NEVER_KEPT.into_response()),
    }
}

/// Revokes a token that is stored here. Returns `false` if it is unknown: if it was sent with
/// surrounding characters, the intended token may still be valid.
async fn revoke_kept(asked: &ClientRequest, token: v1::PresentedToken) -> Result<bool, OAuthError> {
    let found = match reference_tokens::find(asked, &token).await? {
        None => reference_tokens::find_suspended(asked, &token).await?,
        found => found,
    };
    if let Some(reference) = found {
        if asked.client.revoke == Reach::Own && asked.client.id != reference.client {
            return Err(asked.refuse_foreign_token());
        }
        reference.revoke(asked).await?;
        return Ok(true);
    }
    let owner = match asked.client.revoke {
        Reach::Any => owner(asked, &token).await?,
        Reach::Own | Reach::None => None,
    };
    // The store also records an unknown token, so that a later import can't restore it.
    let client = owner.unwrap_or_else(|| asked.client.id.clone());
    let revocation = v1::RevokeTokenRequest {
        tenant: asked.tenant.as_str().to_owned(),
        request: Some(fresh_name()?),
        token: Some(token),
        client,
    };
    let answered = asked.ask(revocation).await?;
    use v1::revoke_token_response::Outcome;
    match answered.outcome {
        Some(Outcome::Result(result)) => Ok(result != i32::from(v1::RevocationResult::Unknown)),
        Some(Outcome::Refusal(refusal)) => match refusal.code() {
            // The operation has already been audited.
            Code::ClientMismatch => Err(OAuthError::issued_to_another()),
            Code::NotFound | Code::TenantUnknown => Ok(false),
            _ => Err(OAuthError::server()),
        },
        None => Err(OAuthError::server()),
    }
}

/// Returns the client that owns the token's family. A client that may revoke any token acts on the
/// owner's behalf.
async fn owner(
    asked: &ClientRequest,
    token: &v1::PresentedToken,
) -> Result<Option<String>, OAuthError> {
    let question = v1::GetFamilyRequest {
        tenant: asked.tenant.as_str().to_owned(),
        token: Some(token.clone()),
        ..Default::default()
    };
    let answered = asked.ask(question).await?;
    use v1::get_family_response::Outcome;
    match answered.outcome {
        Some(Outcome::Family(family)) => Ok(Some(family.client)),
        Some(Outcome::Refusal(_)) => forgotten_owner(asked, token),
        None => Err(OAuthError::server()),
    }
}

/// Returns the owner of a family that reads no longer return. The revocation itself verifies the
/// token.
fn forgotten_owner(
    asked: &ClientRequest,
    token: &v1::PresentedToken,
) -> Result<Option<String>, OAuthError> {
    let Ok((token, _)) = decode::presented(Some(token.clone())) else { return Ok(None) };
    let node = &asked.endpoints.dispatcher.services().node;
    let found = node.ask(|rows, _| read::client_of(rows, &asked.tenant, &token));
    Ok(found.map_err(|error| unreadable(&error))?.ok().map(|client| client.to_string()))
}

/// Generates a random request id. OAuth callers send none, and may safely repeat a request.
pub(super) fn fresh_name() -> Result<v1::RequestName, OAuthError> {
    Ok(v1::RequestName { id: Bytes::copy_from_slice(&random::<16>()?), age_ms: 0 })
}
