//! The HTTP endpoints for OpenID Shared Signals 1.0 (discovery, stream management, and polling as
//! in RFC 8936), for the issuers' public keys, and for Token Status Lists.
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

use self::discovery::{serve_discovery_document, serve_key_set, status_list};
use self::poll::poll;
use self::receiver::{HttpResult, ReceiverRequest};
use self::streams::{create, delete, read, read_status, set_status, update_stream, verify};
use crate::signals::Transmitter;

/// Returns the router for Shared Signals, keys and status lists.
pub fn routes(transmitter: Arc<Transmitter>) -> Router {
    let stream = receiver_route(MethodFilter::GET, read)
        .merge(receiver_route(MethodFilter::POST, create))
        .merge(receiver_route(MethodFilter::PATCH, |receiver| {
            let replace_all = false;
            update_stream(receiver, replace_all)
        }))
        .merge(receiver_route(MethodFilter::PUT, |receiver| {
            let replace_all = true;
            update_stream(receiver, replace_all)
        }))
        .merge(receiver_route(MethodFilter::DELETE, delete));

    let status = receiver_route(MethodFilter::GET, read_status);
    let status = status.merge(receiver_route(MethodFilter::POST, set_status));

    Router::new()
        .route("/.well-known/ssf-configuration", get(serve_discovery_document))
        .route("/.well-known/ssf-configuration/{*issuer}", get(serve_discovery_document))
        .route("/t/{tenant}/jwks.json", get(serve_key_set))
        .route("/t/{tenant}/status-lists/{number}", get(status_list))
        .route("/t/{tenant}/ssf/stream", stream)
        .route("/t/{tenant}/ssf/status", status)
        .route("/t/{tenant}/ssf/verify", receiver_route(MethodFilter::POST, verify))
        .route("/t/{tenant}/ssf/poll/{stream}", receiver_route(MethodFilter::POST, poll))
        .with_state(transmitter)
}

/// Builds a route that authorizes the receiver and reads its request before `handler` runs.
fn receiver_route<A>(
    method: MethodFilter,
    handler: fn(ReceiverRequest) -> A,
) -> MethodRouter<Arc<Transmitter>>
where
    A: Future<Output = HttpResult> + Send + 'static,
{
    type PathParams = Path<HashMap<String, String>>;

    let handler = move |State(transmitter), Path(path): PathParams, request: Request| async move {
        let has_token = request.headers().contains_key(AUTHORIZATION);
        let receiver = match ReceiverRequest::from_request(transmitter, path, request).await {
            Ok(receiver) => receiver,
            Err(problem) if has_token => return Err(problem.with_invalid_token()),
            Err(problem) => return Err(problem),
        };
        handler(receiver).await
    };
    on(method, handler)
}
