//! Global Token Revocation (draft-parecki-oauth-global-token-revocation-06): ends all sessions and
//! tokens of a user. Identity providers and security tools call it, as Okta's Universal Logout
//! does.
//!
//! | case | answer |
//! |---|---|
//! | no or wrong authentication | 401 |
//! | the caller may not revoke other clients' tokens | 403 |
//! | the body names no user | 400 |
//! | nothing is known of the user | 404 |
//! | everything that is older has ended, on every node | 204 |
//! | no quorum | 503, `Retry-After` |

use std::sync::Arc;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use jeton_core::ids::TenantId;
use jeton_server_api::http::body::{self, BodyError};
use jeton_server_api::http::form::Form;
use jeton_server_api::http::json;
use jeton_server_api::http::problem::Problem;
use jeton_server_base::access::{self, Caller, ClientRight};
use jeton_server_base::admission::Action;
use jeton_server_base::calls::failures::unexecuted;
use jeton_server_base::operations::unary;
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::rpc::client::Asks as _;
use jeton_wire::{Failure, Violation, check};
use serde::Deserialize;
use tokio::time::Instant;
use tonic::Code;

use super::revoke::fresh_name;
use super::{
    Endpoints, OAuthError, Unproved, assertion, authenticate, check_authentication, client_caller,
};

/// Largest body, in bytes.
const BODY_BYTES_MAX: usize = 16 * 1024;

/// The user in a request (RFC 9493). Okta sends it as `subject`, which an older draft had.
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
    IssSub { sub: String },
}

/// `POST /t/{tenant}/oauth2/global-token-revocation`.
pub(super) async fn answer(
    State(endpoints): State<Arc<Endpoints>>,
    Path(tenant): Path<String>,
    request: Request,
) -> Result<StatusCode, Problem> {
    let received = Instant::now();
    let (parts, body) = request.into_parts();
    let deadline = received + json::deadline(&parts.headers)?;
    let tenant = check::tenant(&tenant)?;
    if !body::is_of_type(&parts.headers, "application/json") {
        return Err(Problem::unsupported_media_type("application/json"));
    }
    let (endpoints, named) = (&*endpoints, Some(tenant.as_str()));
    let sent = Unproved { endpoints, tenant: named, request: &parts, revokes: true, deadline };
    let caller = identify(sent).await?;
    // Its operations are admitted one by one, and count then.
    let action =
        Action::method(v1::RevokeWhereRequest::PATH).for_clients_with(ClientRight::RevokeAny);
    let admission = &endpoints.dispatcher.services().admission;
    admission.admit_after_catch_up(&caller, Some(&tenant), action, deadline).await?;
    let body = body::read(body, BODY_BYTES_MAX, deadline).await.map_err(|error| match error {
        BodyError::TooLarge => Problem::too_large(BODY_BYTES_MAX),
        BodyError::Incomplete => Violation::new("body", "was cut off, or took too long").into(),
    })?;
    let asked: GlobalRevocation = serde_json::from_slice(&body).map_err(|_| {
        let problem = "must name a user: write {\"format\":\"opaque\",\"id\":…}, or the formats \
                       email and iss_sub (RFC 9493)";
        Violation::new("sub_id", problem)
    })?;
    let (Subject::Opaque { id: subject }
    | Subject::Email { email: subject }
    | Subject::IssSub { sub: subject }) = asked.sub_id;
    let is_known = is_known(endpoints, &tenant, &subject, &caller, deadline).await?;
    let revocation = v1::RevokeWhereRequest {
        tenant: tenant.to_string(),
        request: Some(fresh_name().map_err(OAuthError::into_failure)?),
        subject,
        reason: "global token revocation".to_owned(),
        ..v1::RevokeWhereRequest::default()
    };
    let answered = unary::ask(&endpoints.dispatcher, &caller, deadline, revocation).await?;
    if answered.refusal.is_some() || !is_known {
        let words = "this tenant has no session and no token of such a user: sub_id must have the \
                     name that the authorization server gives it";
        return Err(unexecuted(Code::NotFound, reason::NOT_FOUND, words).into());
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The caller: an identity with its API key, or an OAuth client.
async fn identify(sent: Unproved<'_>) -> Result<Arc<Caller>, Problem> {
    let header = sent.request.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let (scheme, proof) = header.and_then(|text| text.split_once(' ')).unwrap_or_default();
    let proof = proof.trim();
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    if is_bearer && !proof.contains('.') {
        return Ok(access::caller(&sent.request.extensions).at_endpoint(None, true));
    }
    let client = match is_bearer {
        true => assertion::client(sent, proof).await,
        false => authenticate(sent, &Form::default()).await,
    };
    let client = check_authentication(sent, client).await;
    let client = client.map_err(OAuthError::into_failure)?;
    Ok(client_caller(&client, sent.request, true))
}

/// Whether the user has, or had lately, a session or a token.
async fn is_known(
    endpoints: &Endpoints,
    tenant: &TenantId,
    subject: &str,
    caller: &Arc<Caller>,
    until: Instant,
) -> Result<bool, Failure> {
    let (tenant, subject) = (tenant.to_string(), subject.to_owned());
    let filter = v1::FamilyFilter { subject: subject.clone(), ..v1::FamilyFilter::default() };
    let families = v1::ListFamiliesRequest {
        tenant: tenant.clone(),
        filter: Some(filter),
        page_size: 1,
        ..v1::ListFamiliesRequest::default()
    };
    let families = unary::ask(&endpoints.dispatcher, caller, until, families).await?;
    use v1::{list_families_response as of_families, list_sessions_response as of_sessions};
    if let Some(of_families::Outcome::Page(page)) = families.outcome
        && !(page.families.is_empty() && page.next_page_token.is_empty())
    {
        return Ok(true);
    }
    let sessions = v1::ListSessionsRequest {
        tenant,
        subject,
        include_ended: true,
        page_size: 1,
        ..v1::ListSessionsRequest::default()
    };
    let sessions = unary::ask(&endpoints.dispatcher, caller, until, sessions).await?;
    Ok(match sessions.outcome {
        Some(of_sessions::Outcome::Page(page)) => {
            !(page.sessions.is_empty() && page.next_page_token.is_empty())
        }
        _ => false,
    })
}
