//! Token revocation, RFC 7009.
//!
//! | case | response |
//! |---|---|
//! | the client may not revoke | 400 `unauthorized_client` |
//! | no `token` | 400 `invalid_request` |
//! | another tenant's, forged, unknown or swept token | 200: it is not valid anyway (§2.2) |
//! | an unknown token with quotes, a line end or `Bearer` around it | 400 `invalid_request` |
//! | a signed token (JWT) that can't be denied here | 400 `unsupported_token_type` (§2.2.1) |
//! | another client's, and the client may only revoke its own | 400 `invalid_grant` (§2.1) |
//! | any genuine token of a family, also a spent one | 200: the family is revoked, everywhere |
//! | a reference access token | 200: its record is deleted, whichever client names its kind |
//! | a signed access token | 200: its `jti` is denied |
//! | no quorum | 503, `Retry-After` (§2.2.1) |
//!
//! A *family* is the chain of refresh tokens of one login. A token is *spent* once it has been
//! rotated, and *swept* once cleanup has removed its rows. A client's `Reach` states whose tokens
//! it may revoke.

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use jeton_core::oauth_client::Reach;
use jeton_core::read;
use jeton_server_base::calls::failures::storage_failure;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::resources::random::random;
use jeton_wire::decode;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::refusal::Code;

use super::error::{NO_CACHE_HEADERS, OAuthError};
use super::signed_tokens::RevocationOutcome;
use super::{ClientRequest, reference_tokens, signed_tokens};

/// Handles a revocation request. The module's documentation lists the responses.
pub(super) async fn revoke(request: &ClientRequest) -> Result<Response, OAuthError> {
    // `None` means that the text can't be one of this tenant's stored tokens.
    let token = request.token()?;
    if let Some(token) = &token
        && revoke_records(request, token).await?
        && family_owner_from_local_state(request, token)?.is_none()
    {
        return Ok(NO_CACHE_HEADERS.into_response());
    }

    // A refresh token can be a signed JWT, too, so revoke it in both forms. Do so concurrently: if
    // nodes check tokens without the leader (local checks), each revocation has to wait for the
    // other nodes.
    let family_revocation = async {
        let Some(token) = token.clone() else { return Ok(false) };
        revoke_family(request, token).await
    };
    let (had_family, signed_outcome) =
        tokio::join!(family_revocation, signed_tokens::revoke(request));

    let had_family = had_family?;
    // No stored token matches, but the text has quotes or a prefix such as `Bearer`. The token
    // inside may still be valid, so report an error instead of success.
    if !had_family && request.token_has_paste_artifacts() {
        return Err(OAuthError::token_with_extra_characters());
    }
    let signed_outcome = signed_outcome?;
    if !had_family {
        if let (Some(token), RevocationOutcome::NotSigned) = (&token, &signed_outcome)
            && !token.opaque_digest.is_empty()
        {
            // Nothing was found. But a lagging node may not have known a new client's token kind.
            catch_up(&request.endpoints.dispatcher.services().node, request.deadline).await?;
            revoke_records(request, token).await?;
        }
        signed_outcome.require_ended(request)?;
    }
    Ok(NO_CACHE_HEADERS.into_response())
}

/// Deletes the records of a reference token. Returns `false` if it has none.
async fn revoke_records(
    request: &ClientRequest,
    token: &v1::PresentedToken,
) -> Result<bool, OAuthError> {
    let references = reference_tokens::find_revocable(request, token).await?;
    if references.is_empty() {
        return Ok(false);
    }
    let is_foreign = references.iter().any(|reference| reference.client != request.client.id);
    if request.client.revoke == Reach::Own && is_foreign {
        return Err(request.refuse_foreign_token());
    }

    // Deny a JWT first. Without its record, it would pass by its signature, and logouts would no
    // longer reach it through the record's roots.
    signed_tokens::revoke_stored(request).await?;
    for reference in references {
        reference.revoke(request).await?;
    }
    Ok(true)
}

/// Revokes the family of a refresh token. Returns `false` if the token is unknown.
async fn revoke_family(
    request: &ClientRequest,
    token: v1::PresentedToken,
) -> Result<bool, OAuthError> {
    let owner = match request.client.revoke {
        Reach::Any => family_owner(request, &token).await?,
        // Admission has already refused a client that may revoke nothing.
        Reach::Own | Reach::None => None,
    };

    // Send the revocation even if the token is unknown. The cluster then remembers the token as
    // revoked, so that importing it from another token store later can't make it valid.
    let client = owner.unwrap_or_else(|| request.client.id.clone());
    let revocation = v1::RevokeTokenRequest {
        tenant: request.tenant.as_str().to_owned(),
        request: Some(random_request_name()?),
        token: Some(token),
        client,
    };

    let response = request.execute(revocation).await?;
    use v1::revoke_token_response::Outcome;
    match response.outcome {
        Some(Outcome::Result(result)) => Ok(result != i32::from(v1::RevocationResult::Unknown)),
        Some(Outcome::Refusal(refusal)) => match refusal.code() {
            // Executing the operation has already written this refusal to the audit log.
            Code::ClientMismatch => Err(OAuthError::issued_to_another_client()),
            Code::NotFound | Code::TenantUnknown => Ok(false),
            _ => Err(OAuthError::server()),
        },
        None => Err(OAuthError::server()),
    }
}

/// Returns the client that owns the token's family. A client that may revoke any token acts on the
/// owner's behalf.
async fn family_owner(
    request: &ClientRequest,
    token: &v1::PresentedToken,
) -> Result<Option<String>, OAuthError> {
    let query = v1::GetFamilyRequest {
        tenant: request.tenant.as_str().to_owned(),
        token: Some(token.clone()),
        ..Default::default()
    };

    let response = request.execute(query).await?;
    use v1::get_family_response::Outcome;
    match response.outcome {
        Some(Outcome::Family(family)) => Ok(Some(family.client)),
        Some(Outcome::Refusal(_)) => family_owner_from_local_state(request, token),
        None => Err(OAuthError::server()),
    }
}

/// Reads from this node's state which OAuth client owns the token's family. This is the fallback if
/// `GetFamily` refuses to return the family. It doesn't check that the token is genuine, because
/// the revocation that follows checks that.
fn family_owner_from_local_state(
    request: &ClientRequest,
    token: &v1::PresentedToken,
) -> Result<Option<String>, OAuthError> {
    let Ok((token, _)) = decode::presented(Some(token.clone())) else { return Ok(None) };
    let node = &request.endpoints.dispatcher.services().node;
    let client_lookup = node.query(|rows, _| read::client_by_token(rows, &request.tenant, &token));
    let client = client_lookup.map_err(|error| storage_failure(&error))?;
    Ok(client.ok().map(|client| client.to_string()))
}

/// Generates a random request id, in the message that the API calls `RequestName`. OAuth callers
/// send none, and may safely repeat a request.
pub(super) fn random_request_name() -> Result<v1::RequestName, OAuthError> {
    Ok(v1::RequestName { id: Bytes::copy_from_slice(&random::<16>()?), age_ms: 0 })
}
