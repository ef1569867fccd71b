//! Receivers of events that show an OAuth access token (CAEP Interoperability Profile §2.7): a
//! signed one of the tenant's authorization server, with the scope `ssf.read` or `ssf.manage`. It
//! opens the paths of Shared Signals, and nothing else.

use std::sync::Arc;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use jeton_core::ids::TenantId;
use jeton_core::issuer;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use tokio::time::Instant;
use tonic::Code;

use super::ask_as;
use super::claims::Claims;
use crate::access::Caller;
use crate::failures::{self, unexecuted};
use crate::http::web::Shared;
use crate::state::look;
use crate::token_keys::Verified;

/// What the owner of a stream begins with if it is an OAuth client, and no identity.
pub(crate) const OF_CLIENT: &str = "client:";

/// The OAuth client whose access token these headers contain. `None`: they contain none.
pub(in crate::http) async fn client(
    shared: &Arc<Shared>,
    tenant: &TenantId,
    headers: &HeaderMap,
    caller: &Caller,
    manages: bool,
    until: Instant,
) -> Result<Option<Arc<str>>, Failure> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let (scheme, token) = header.and_then(|text| text.split_once(' ')).unwrap_or_default();
    let is_signed = scheme.eq_ignore_ascii_case("bearer") && token.split('.').count() == 3;
    if !is_signed || !shared.dispatcher.access.is_on() {
        return Ok(None);
    }
    let unknown =
        |words: &'static str| unexecuted(Code::Unauthenticated, reason::UNAUTHENTICATED, words);
    let verified = shared.token_keys.verify(tenant.as_str(), token.trim());
    let Verified::Signed { kind, claims } = verified else {
        return Err(unknown("none of this tenant's access_token_keys has signed the access token"));
    };
    let claims = Claims(claims);
    let node = &shared.dispatcher.node;
    let clock = node.time(until).await;
    let clock = clock.map_err(|error| failures::of_read(&error, failures::leader(node)))?;
    let client = claims.text("client_id").map(str::to_owned);
    let Some(client) = client.filter(|_| claims.are_of_access_token(kind.as_deref())) else {
        return Err(unknown("this is no access token with a client_id"));
    };
    if !claims.is_current_at(clock) || !matches!(claims.seconds("exp"), Ok(Some(_))) {
        return Err(unknown("the access token has expired, or is not valid yet"));
    }
    let kept = look(node, |rows, _| issuer::of(rows, tenant))?;
    let here = kept.map(|kept| [kept.issuer.url, kept.issuer.endpoints]).unwrap_or_default();
    let is_here = |aud: &str| {
        let aud = aud.trim_end_matches('/');
        !aud.is_empty() && here.iter().any(|url| url.trim_end_matches('/') == aud)
    };
    if !claims.audiences().any(is_here) {
        return Err(unknown("the access token is for another server: its aud must be the issuer"));
    }
    let question = v1::CheckAccessRequest {
        tenant: tenant.to_string(),
        tokens: vec![claims.for_check()],
        consistency: None,
    };
    let answered =
        ask_as(shared, &format!("{tenant}/{client}"), caller, false, until, question).await?;
    let verdict = answered.answers.into_iter().next().and_then(|access| access.verdict);
    if !matches!(verdict, Some(v1::access::Verdict::Active(_))) {
        return Err(unknown("the access token was revoked"));
    }
    caller.line.identify();
    let scopes = claims.text("scope").unwrap_or_default();
    let has = |wanted: &str| scopes.split(' ').any(|scope| scope == wanted);
    if !has("ssf.manage") && (manages || !has("ssf.read")) {
        let words = match manages {
            true => "the access token needs the scope ssf.manage",
            false => "the access token needs the scope ssf.read or ssf.manage",
        };
        return Err(unexecuted(Code::PermissionDenied, reason::PERMISSION_DENIED, words));
    }
    Ok(Some(format!("{OF_CLIENT}{client}").into()))
}
