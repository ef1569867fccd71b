//! The client port, which all protocols share.
//!
//! ```text
//!  connection ─▶ first byte ─┬─ `*` ─▶ the Redis protocol
//!                            └─ else ─▶ http_server ─▶ gate ─▶ Port ─┬─ application/grpc… ─▶ gRPC
//!                                                                    └─ else ─▶ JSON, OAuth, …
//! ```

pub(crate) mod gate;
pub(crate) mod http_server;
pub(crate) mod relayed_calls;
mod unread_body;
pub(crate) mod web_pages;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse;
use jeton_raft::bootstrap::StartProgress;
use jeton_server_api::grpc::in_process::ResponseFuture;
use jeton_server_api::grpc::reflection::REFLECTION;
use jeton_server_api::grpc::routes::GrpcRoutes;
use jeton_server_api::http::{HttpRouter, json, paths, probes, server_sent_events};
use jeton_server_base::calls::{deadline, failures};
use jeton_wire::decode::DEADLINE_MS_MAX;
use jeton_wire::failure::reason;
use jeton_wire::{CLUSTER_HEADER, Failure};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::{self, Request, Response};
use tonic::{Code, Status};

/// The content type prefix of gRPC requests.
const GRPC: &[u8] = b"application/grpc";

/// Routes requests on the client port to gRPC or HTTP handlers.
#[derive(Clone)]
pub(crate) struct Port {
    /// This cluster's id, as it appears in the `Jeton-Cluster` header.
    pub(crate) cluster: Arc<str>,
    pub(crate) grpc: GrpcRoutes,
    pub(crate) web: HttpRouter,
}

impl Port {
    /// Fails if a request is meant for another cluster, whose member once had this address.
    pub(crate) fn check_cluster(&self, request: &Request<Body>) -> Result<(), Failure> {
        let is_own = |named: &[u8]| named.eq_ignore_ascii_case(self.cluster.as_bytes());
        if request.headers().get_all(CLUSTER_HEADER).iter().all(|it| is_own(it.as_bytes())) {
            return Ok(());
        }
        let words = "this node belongs to another cluster than the header Jeton-Cluster names: use \
                     another node";
        Err(failures::unexecuted(Code::Unavailable, reason::OTHER_CLUSTER, words))
    }

    /// Builds a failure response, and counts it in the metrics if it is plain HTTP.
    pub(crate) fn refuse(&self, request: &Request<Body>, failure: Failure) -> Response<Body> {
        let answer = refuse(request, failure);
        if !is_grpc(request) {
            self.web.count(&answer);
        }
        answer
    }

    /// Routes a request that has passed the access checks.
    pub(crate) fn answer(&self, request: Request<Body>) -> ResponseFuture {
        if is_grpc(&request) { self.grpc.answer(request) } else { self.web.answer(request) }
    }
}

/// Whether this is a gRPC call.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(http::header::CONTENT_TYPE);
    content_type.is_some_and(|text| text.as_bytes().starts_with(GRPC))
}

/// Returns the HTTP response of a node that is still starting.
pub(crate) fn before_start<B>(progress: &StartProgress, request: &Request<B>) -> Response<Body> {
    let response = match request.uri().path() {
        "/livez" => "ok\n".into_response(),
        "/readyz" => probes::not_ready(&progress.why()),
        _ => server_sent_events::trouble(request, failures::not_started(progress)),
    };
    response.map(Body::new)
}

/// Builds a failure response in the request's protocol.
pub(crate) fn refuse(request: &Request<Body>, failure: Failure) -> Response<Body> {
    if is_grpc(request) {
        Status::from(failure).into_http()
    } else {
        server_sent_events::trouble(request, failure).map(Body::new)
    }
}

/// Returns the deadline of a gRPC or HTTP request.
pub(crate) fn deadline(request: &Request<Body>) -> Instant {
    let headers = request.headers();
    if is_grpc(request) {
        deadline::within(headers, Duration::from_millis(DEADLINE_MS_MAX))
    } else {
        // A malformed deadline is refused later.
        let usual = Duration::from_millis(json::DEADLINE_MS_DEFAULT);
        Instant::now() + json::deadline(headers).unwrap_or(usual)
    }
}

/// Returns the gRPC name of the requested API method. Returns `None` for other paths, whose
/// handlers do their own access checks.
pub(crate) fn method(request: &Request<Body>) -> Option<Cow<'_, str>> {
    let path = request.uri().path();
    if is_grpc(request) {
        (!path.starts_with(REFLECTION)).then_some(path.into())
    } else if path == server_sent_events::PATH {
        Some(server_sent_events::method(request).into())
    } else {
        paths::method_at(path).map(Cow::Owned)
    }
}
