//! Global Token Revocation (draft-parecki-oauth-global-token-revocation-06): revokes all sessions
//! and tokens of a user. Identity providers and security tools call it, such as Okta's Universal
//! Logout.
//!
//! | case | response |
//! |---|---|
//! | missing or invalid credentials | 401 |
//! | the caller may not revoke other clients' tokens | 403 |
//! | the body names no user | 400 |
//! | the user belongs to another identity provider, or there is no such tenant | 404 |
//! | all earlier logins are revoked, on every node | 204 |
//! | no quorum | 503, `Retry-After` |
//!
//! The endpoint can't report an unknown user: Jeton has no list of users, and a user without rows
//! may still have signed access tokens. So it records a revocation for any name, and 404 always
//! means that nobody was logged out.

use std::sync::Arc;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use jeton_core::ids::TenantId;
use jeton_server_api::http::body::{self, BodyError};
use jeton_server_api::http::form::Form;
use jeton_server_api::http::json;
use jeton_server_api::http::problem::ProblemDetails;
use jeton_server_base::access::{self, AuthenticatedClient, Caller, ClientRight};
use jeton_server_base::admission::Action;
use jeton_server_base::calls::deadline::for_write;
use jeton_server_base::calls::failures::{not_executed_failure, not_found_failure};
use jeton_server_base::operations::unary;
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::rpc::client::UnaryRequest as _;
use jeton_wire::{Violation, check};
use serde::Deserialize;
use tokio::time::Instant;
use tonic::Code;

use super::assertion::{self, AssertionSource};
use super::providers::GlobalRevocationCaller;
use super::revoke::random_request_name;
use super::{
    Endpoints, OAuthError, UnauthenticatedRequest, authenticate, client_caller,
    record_authentication,
};

/// Maximum size of a request body, in bytes.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// The request body, which identifies a user (RFC 9493). Okta names the field `subject`, as an
/// older draft did.
#[derive(Deserialize)]
struct GlobalRevocation {
    #[serde(alias = "subject")]
    sub_id: Subject,
}

#[derive(Deserialize)]
#[serde(tag = "format", rename_all = "snake_case")]
enum Subject {
    Opaque { id: String },
    Email { email: String },
    IssSub { iss: String, sub: String },
}

/// Handles `POST /t/{tenant}/oauth2/global-token-revocation`.
pub(super) async fn handle_request(
    State(endpoints): State<Arc<Endpoints>>,
    Path(tenant): Path<String>,
    request: Request,
) -> Result<StatusCode, ProblemDetails> {
    let received_at = Instant::now();
    let (parts, body) = request.into_parts();
    let deadline = received_at + json::request_timeout(&parts.headers)?;
    let tenant = check::tenant(&tenant)?;
    if !body::has_content_type(&parts.headers, "application/json") {
        return Err(ProblemDetails::unsupported_media_type("application/json"));
    }

    let endpoints = &*endpoints;
    let path_tenant = Some(tenant.as_str());
    let incoming = UnauthenticatedRequest {
        endpoints,
        tenant: path_tenant,
        request: &parts,
        is_revocation: true,
        deadline,
    };
    let (caller, revocation_caller) = authenticate_caller(incoming, &tenant).await?;

    // This only checks that the caller may use the endpoint. Rate limits are applied later, to the
    // revocation itself.
    let action =
        Action::method(v1::RevokeWhereRequest::PATH).with_client_right(ClientRight::RevokeAny);
    let admission = &endpoints.dispatcher.services().admission;
    admission.admit_after_catch_up(&caller, Some(&tenant), action, deadline).await?;

    let body = body::read(body, BODY_BYTES_MAX, deadline).await.map_err(|error| match error {
        BodyError::TooLarge => ProblemDetails::too_large(BODY_BYTES_MAX),
        BodyError::Incomplete => Violation::new("body", "was cut off, or took too long").into(),
    })?;
    let subject = parse_subject(&body, &revocation_caller, endpoints, &tenant)?;

    let revocation = v1::RevokeWhereRequest {
        tenant: tenant.to_string(),
        request: Some(random_request_name().map_err(OAuthError::into_failure)?),
        subject,
        reason: "global token revocation".to_owned(),
        ..v1::RevokeWhereRequest::default()
    };
    let deadline = for_write(&endpoints.dispatcher.services().node, received_at, deadline)?;
    let response =
        unary::execute_for_caller(&endpoints.dispatcher, &caller, deadline, revocation).await?;

    match response.refusal {
        None => Ok(StatusCode::NO_CONTENT),
        Some(refusal) if refusal.code() == v1::refusal::Code::TenantUnknown => {
            Err(not_found_failure("nobody was logged out: there is no such tenant").into())
        }
        Some(refusal) => {
            Err(not_executed_failure(Code::Unavailable, reason::NOT_PROPOSED, refusal.message)
                .into())
        }
    }
}

/// Returns the user that the request's body names. Fails for a user of another identity provider.
fn parse_subject(
    body: &[u8],
    revocation_caller: &GlobalRevocationCaller,
    endpoints: &Endpoints,
    tenant: &TenantId,
) -> Result<String, ProblemDetails> {
    let parsed: GlobalRevocation = serde_json::from_slice(body).map_err(|_| {
        let problem = "must name a user: write {\"format\":\"opaque\",\"id\":…}, or the formats \
                       email and iss_sub (RFC 9493)";
        Violation::new("sub_id", problem)
    })?;

    let subject = match parsed.sub_id {
        Subject::Opaque { id: subject } | Subject::Email { email: subject } => subject,
        Subject::IssSub { iss, sub } => {
            revocation_caller.check_issuer(endpoints, tenant, &iss)?;
            sub
        }
    };
    if subject.is_empty() {
        return Err(Violation::new("sub_id", "must name a user: the name is empty").into());
    }

    Ok(subject)
}

/// Authenticates the caller as an identity with an API key, or as an OAuth client.
///
/// Returns the caller for admission control, and the details that decide which identity provider's
/// users it may log out.
async fn authenticate_caller(
    incoming: UnauthenticatedRequest<'_>,
    tenant: &TenantId,
) -> Result<(Arc<Caller>, GlobalRevocationCaller), ProblemDetails> {
    let header = incoming.request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let (scheme, credential) = header.and_then(|text| text.split_once(' ')).unwrap_or_default();
    let credential = credential.trim();
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");

    // A bearer credential without dots can't be a JWT, so it must be an API key.
    if is_bearer && !credential.contains('.') {
        return Ok((
            api_key_caller(incoming, tenant, credential).await?,
            GlobalRevocationCaller::default(),
        ));
    }

    let mut issuer = None;
    let auth_result = if is_bearer {
        assertion::verify(incoming, credential, AssertionSource::AsBearer).await.map(|assertion| {
            issuer = assertion.provider;
            assertion.client
        })
    } else {
        authenticate(incoming, &Form::default()).await
    };

    let client =
        record_authentication(incoming, auth_result).await.map_err(OAuthError::into_failure)?;
    Ok((
        client_caller(&client, incoming.request, incoming.is_revocation),
        GlobalRevocationCaller { client: Some(client), issuer },
    ))
}

/// Returns the caller for an API key. This endpoint always requires a valid key. If access control
/// is off, admission doesn't verify keys, so this function does.
async fn api_key_caller(
    incoming: UnauthenticatedRequest<'_>,
    tenant: &TenantId,
    key: &str,
) -> Result<Arc<Caller>, ProblemDetails> {
    let access = &incoming.endpoints.dispatcher.services().access;
    let caller = access::caller(&incoming.request.extensions);
    if access.is_enabled() {
        return Ok(caller.for_oauth_endpoint(None, incoming.is_revocation));
    }

    let name = access.require_key(v1::RevokeWhereRequest::PATH, &caller, key, tenant).await?;
    let key_owner = AuthenticatedClient { name, rights: vec![ClientRight::RevokeAny] };
    Ok(caller.for_oauth_endpoint(Some(key_owner), incoming.is_revocation))
}
