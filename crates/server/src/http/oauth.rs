//! The OAuth endpoints: token revocation (RFC 7009), introspection (RFC 7662) and Global Token
//! Revocation.
//!
//! ```text
//!  form ─▶ authenticate the client ─▶ parse the token: its secret becomes a digest, and is erased
//!       ─▶ dispatcher, as any other operation ─▶ 200, or an error as in RFC 6749 §5.2
//! ```
//!
//! These requests contain whole tokens. A token is never logged and never part of an answer, and
//! its memory is erased when the request ends. Buffers of the HTTP library are not erased.

mod assertion;
mod claims;
mod clients;
mod error;
pub(super) mod form;
mod global;
mod introspect;
pub(super) mod receivers;
mod reference;
mod revoke;
mod signed;

use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::{ACCEPT, ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, HeaderValue};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jeton_core::command::Presented;
use jeton_core::ids::{ClientId, TenantId};
use jeton_core::oauth_client;
use jeton_core::token::{NativeToken, PREFIX, opaque_digest, tenant_tag};
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::rpc::client::Asks;
use jeton_wire::{Failure, check, encode};
use tokio::time::Instant;
use tonic::Code;
use tonic::codegen::http::request::Parts;

pub(crate) use self::clients::Clients;
use self::error::OAuthError;
use self::form::Form;
use super::body::{self, BodyError};
use super::json;
use super::problem::Problem;
use super::web::Shared;
use crate::access::{self, CATCH_UP, Caller};
use crate::config::GatewayClient;
use crate::service::{oauth_clients, unary};
use crate::state::{catch_up, look};

/// The content type of forms.
const FORM_TYPE: &str = "application/x-www-form-urlencoded";
/// Largest form, in bytes.
pub(super) const FORM_BYTES_MAX: usize = 16 * 1024;

/// The answer to browsers that ask whether a page may call.
const PREFLIGHT: (StatusCode, [(&str, &str); 4]) = (
    StatusCode::NO_CONTENT,
    [
        ("access-control-allow-origin", "*"),
        ("access-control-allow-methods", "POST"),
        ("access-control-allow-headers", "Authorization, Content-Type, Jeton-Deadline-Ms"),
        ("access-control-max-age", "86400"),
    ],
);

/// A request whose client is authenticated.
struct ClientRequest {
    shared: Arc<Shared>,
    caller: Arc<Caller>,
    /// It revokes access, so its limits are higher.
    revokes: bool,
    client: Arc<GatewayClient>,
    tenant: TenantId,
    form: Form,
    /// It wants a signed answer (RFC 9701).
    wants_signed: bool,
    deadline: Instant,
}

pub(super) fn routes() -> Router<Arc<Shared>> {
    let endpoint = |revokes| {
        let answer = move |State(shared), tenant, request| answer(shared, tenant, request, revokes);
        // Apps in browsers give back their own tokens. Each caller presents a token or a secret, so
        // other pages can do nothing in a user's name.
        post(answer).options(async || PREFLIGHT)
    };
    Router::new()
        .route("/t/{tenant}/oauth2/global-token-revocation", post(global::answer))
        .route("/oauth2/revoke", endpoint(true))
        .route("/oauth2/introspect", endpoint(false))
        .route("/t/{tenant}/oauth2/revoke", endpoint(true))
        .route("/t/{tenant}/oauth2/introspect", endpoint(false))
}

async fn answer(
    shared: Arc<Shared>,
    tenant: Result<Path<String>, PathRejection>,
    request: Request,
    revokes: bool,
) -> Response {
    let tenant = match tenant {
        Ok(Path(tenant)) => Some(tenant),
        Err(_) if !request.uri().path().starts_with("/t/") => None,
        Err(_) => return Problem::unknown_path(request.uri().path()).into_response(),
    };
    let answered = async {
        let asked = ask(shared, tenant.as_deref(), request, revokes).await?;
        match revokes {
            true => revoke::revoke(&asked).await,
            false => introspect::introspect(&asked).await,
        }
    };
    let mut answer = answered.await.unwrap_or_else(|error: OAuthError| error.into_response());
    answer.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    answer
}

/// Everything before the request itself: reads the form, and authenticates the client.
async fn ask(
    shared: Arc<Shared>,
    tenant: Option<&str>,
    request: Request,
    revokes: bool,
) -> Result<ClientRequest, OAuthError> {
    let received = Instant::now();
    let (parts, body) = request.into_parts();
    if !body::is_of_type(&parts.headers, FORM_TYPE) {
        return Err(OAuthError::unsupported_media_type(FORM_TYPE));
    }
    let deadline = json::deadline(&parts.headers).map_err(|_| OAuthError::deadline())?;
    let deadline = received + deadline;
    let bytes = body::read(body, FORM_BYTES_MAX, deadline).await.map_err(|error| match error {
        BodyError::TooLarge => OAuthError::too_large(FORM_BYTES_MAX),
        BodyError::Incomplete => OAuthError::incomplete(),
    })?;
    let form = Form::parse(&bytes).map_err(OAuthError::form)?;
    let caller = access::caller(&parts.extensions);
    let client = match authenticate(&shared, tenant, &parts, &form, revokes, deadline).await {
        Err(error) if error.is_wrong_client() => {
            log_failed_authentication(&shared, tenant, &parts);
            shared.dispatcher.access.slow_down(&caller).await;
            return Err(error);
        }
        client => client?,
    };
    // Anyone may know the id of a public client.
    if client.kind != oauth_client::OauthKind::Public {
        caller.line.identify();
    }
    // The configuration was checked, so this can't fail.
    let tenant = check::tenant(&client.tenant).map_err(|_| OAuthError::server())?;
    let mut accepted = parts.headers.get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
    let wants_signed = accepted.any(|kinds| kinds.contains(introspect::SIGNED_TYPE));
    Ok(ClientRequest { shared, caller, revokes, client, tenant, form, wants_signed, deadline })
}

/// The client that sent a request. This node may lag: an unknown client is refused only after it
/// has caught up.
async fn authenticate(
    shared: &Arc<Shared>,
    tenant: Option<&str>,
    request: &Parts,
    form: &Form,
    revokes: bool,
    until: Instant,
) -> Result<Arc<GatewayClient>, OAuthError> {
    if let Some(signed) = form.get("client_assertion") {
        let has_other = form.get("client_secret").is_some()
            || request.headers.contains_key(AUTHORIZATION)
            || form.get("client_assertion_type") != Some(assertion::TYPE);
        if has_other {
            return Err(OAuthError::two_methods());
        }
        let client = assertion::client(shared, tenant, signed, request, revokes, until).await?;
        // RFC 7521 §4.2.
        let other = form.get("client_id").is_some_and(|id| !id.is_empty() && *id != *client.id);
        return if other { Err(OAuthError::two_methods()) } else { Ok(client) };
    }
    let node = &shared.dispatcher.node;
    let named = tenant.and_then(|tenant| TenantId::new(tenant).ok());
    let kept = |id: &ClientId| {
        let Some(tenant) = &named else {
            return Ok(oauth_clients::kept(node, Some(id))?);
        };
        let kept = look(node, |rows, _| oauth_client::of(rows, tenant, id))?;
        Ok(kept.map(|kept| (tenant.clone(), id.clone(), kept)).into_iter().collect())
    };
    let caller = access::caller(&request.extensions);
    let names = caller.names(shared.clients.now());
    let find = || shared.clients.authenticate(tenant, &request.headers, form, names, kept);
    match find() {
        Err(error) if error.is_wrong_client() => {
            // Not the caller's deadline: a short one would end the check without a trace.
            if let Err(failure) = catch_up(node, until.max(Instant::now() + CATCH_UP)).await {
                log_failed_authentication(shared, tenant, request);
                shared.dispatcher.access.slow_down(&caller).await;
                return Err(failure.into());
            }
            find()
        }
        client => client,
    }
}

/// Logs a failed authentication in the audit log.
fn log_failed_authentication(shared: &Shared, tenant: Option<&str>, request: &Parts) {
    let words = "unknown client id, or wrong secret";
    let failure = Failure::new(Code::Unauthenticated, reason::UNAUTHENTICATED, words);
    let (caller, path) = (access::caller(&request.extensions), request.uri.path());
    let tenant = tenant.and_then(|tenant| TenantId::new(tenant).ok());
    shared.dispatcher.access.refused(path, &caller, tenant.as_ref(), failure);
}

impl ClientRequest {
    /// The token in the form: native, or opaque if it has another format. Only its digest is passed
    /// on. `None` if it can't be a token of this tenant.
    fn token(&self) -> Result<Option<v1::PresentedToken>, OAuthError> {
        let text = self.form.get("token").ok_or_else(|| OAuthError::missing("token"))?;
        if !text.starts_with(PREFIX) {
            let opaque = opaque_digest(text).map(Presented::Opaque);
            return Ok(opaque.map(|opaque| encode::presented(&opaque, None)));
        }
        let Ok(token) = NativeToken::parse(text) else { return Ok(None) };
        if token.tenant_tag != tenant_tag(&self.tenant) {
            return Ok(None);
        }
        let (presented, mac) = token.presented();
        Ok(Some(encode::presented(&presented.into(), Some(&mac))))
    }

    /// Whether the token was sent with surrounding characters, such as quotes.
    fn is_pasted(&self) -> bool {
        self.form.get("token").is_some_and(check::is_pasted)
    }

    /// The token, if it has the form of a JWT: three parts, the first of which is a JSON object.
    fn signed(&self) -> Option<&str> {
        let text = self.form.get("token")?;
        let mut parts = text.split('.');
        let header = URL_SAFE_NO_PAD.decode(parts.next()?).ok()?;
        let header = serde_json::from_slice::<serde_json::Value>(&header);
        (parts.count() == 2 && header.is_ok_and(|header| header.is_object())).then_some(text)
    }

    /// Executes an operation for the client, in the remaining time of the caller.
    async fn ask<Q: Asks>(&self, message: Q) -> Result<Q::Response, Failure> {
        let client = format!("{}/{}", self.tenant, self.client.id);
        let (shared, revokes) = (&self.shared, self.revokes);
        ask_as(shared, &client, &self.caller, revokes, self.deadline, message).await
    }
}

/// Executes an operation for a client on the connection of `caller`, whose permissions were already
/// checked.
async fn ask_as<Q: Asks>(
    shared: &Shared,
    client: &str,
    caller: &Caller,
    revokes: bool,
    until: Instant,
    message: Q,
) -> Result<Q::Response, Failure> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(until.saturating_duration_since(Instant::now()));
    request.extensions_mut().insert(Caller::own(client, caller, revokes));
    let answered = unary::ask(&shared.dispatcher, request).await;
    answered.map_err(|status| Failure::from(&status))
}
