//! Revocations by public standards: OpenID Shared Signals 1.0 (discovery, management of streams,
//! and polling, RFC 8936), the keys that sign them, and Token Status Lists.
//!
//! Keys, lists and the discovery document are public. A stream belongs to the identity that created
//! it. Using streams needs the same permission as watching revocations.

mod discovery;
mod poll;
mod receiver;
mod streams;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::routing::{MethodFilter, MethodRouter, get, on};

use self::discovery::{discover, keys, status_list};
use self::poll::poll;
use self::receiver::{HttpResult, Receiver};
use self::streams::{change, create, delete, read, read_status, set_status, verify};
use crate::signals::Transmitter;

/// Returns the router for Shared Signals, keys and status lists.
pub fn routes(transmitter: Arc<Transmitter>) -> Router {
    let stream = receivers(MethodFilter::GET, read)
        .merge(receivers(MethodFilter::POST, create))
        .merge(receivers(MethodFilter::PATCH, |receiver| change(receiver, false)))
        .merge(receivers(MethodFilter::PUT, |receiver| change(receiver, true)))
        .merge(receivers(MethodFilter::DELETE, delete));
    let status = receivers(MethodFilter::GET, read_status);
    let status = status.merge(receivers(MethodFilter::POST, set_status));
    Router::new()
        .route("/.well-known/ssf-configuration", get(discover))
        .route("/.well-known/ssf-configuration/{*issuer}", get(discover))
        .route("/t/{tenant}/jwks.json", get(keys))
        .route("/t/{tenant}/status-lists/{number}", get(status_list))
        .route("/t/{tenant}/ssf/stream", stream)
        .route("/t/{tenant}/ssf/status", status)
        .route("/t/{tenant}/ssf/verify", receivers(MethodFilter::POST, verify))
        .route("/t/{tenant}/ssf/poll/{stream}", receivers(MethodFilter::POST, poll))
        .with_state(transmitter)
}

/// Builds a route that authorizes the receiver and reads its request before `handler` runs.
fn receivers<A>(method: MethodFilter, answer: fn(Receiver) -> A) -> MethodRouter<Arc<Transmitter>>
where
    A: Future<Output = HttpResult> + Send + 'static,
{
    type Named = Path<HashMap<String, String>>;
    let answer = move |State(transmitter), Path(path): Named, request: Request| async move {
        let has_token = request.headers().contains_key(AUTHORIZATION);
        let receiver = Receiver::ask(transmitter, path, request).await;
        answer(receiver.map_err(|it| if has_token { it.of_token() } else { it })?).await
    };
    on(method, answer)
}
