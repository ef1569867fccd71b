//! HTTP beside gRPC, on the same port: probes, metrics, OAuth's revocation and introspection, and
//! the whole API as JSON.
//!
//! ```text
//!  request ─▶ Port ─┬─ content-type application/grpc… ─▶ Routes (gRPC)
//!                   └─ else ─▶ Web ─┬─ /livez /readyz /metrics /openapi.json /console
//!                                   ├─ /.well-known/… /t/{tenant}/… ─▶ signals
//!                                   ├─ /oauth2/…              ─▶ dispatcher
//!                                   ├─ /v1/WatchService/Watch ─▶ the same Routes, as events
//!                                   ├─ /v1/{service}/{method} ─▶ dispatcher
//!                                   └─ /admin/v1/…            ─▶ the same Routes, in-process
//! ```
//!
//! The [gate](crate::gate) has already checked the callers, except those of probes, OAuth and
//! Shared Signals. This module contains no rule of the state machine, and no request may make it
//! panic. Answers and log lines never contain what a caller sent as a token or a secret.

mod batch;
mod body;
mod console;
mod events;
pub mod fuzzing;
mod json;
mod oauth;
mod openapi;
mod probes;
mod problem;
mod request_name;
mod services;
mod signals;
mod transcode;
mod unset;
mod web;

use std::borrow::Cow;
use std::time::Duration;

use axum::response::IntoResponse;
use jeton_raft::bootstrap::Lobby;
use jeton_wire::Failure;
use jeton_wire::decode::DEADLINE_MS_MAX;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{self, Request, Response};

use crate::request_room::SMALL_BYTES;
use crate::routes::Routes;
use crate::service::local::{Answering, LocalService};
use crate::{deadline, failures};
pub(crate) use oauth::Clients;
pub(crate) use oauth::receivers::OF_CLIENT;
pub use openapi::Comments;
pub use openapi::document as openapi;
pub(crate) use signals::is_open;
pub(crate) use web::{Shared, Web};

/// Content types of gRPC calls begin with this.
const GRPC: &[u8] = b"application/grpc";

/// The path of gRPC server reflection.
pub(crate) const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/";

/// gRPC server reflection: serves the API's descriptors to tools.
pub(crate) fn reflection() -> (&'static str, LocalService) {
    let service = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(jeton_wire::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1();
    let service = service.expect("the build wrote these descriptors");
    LocalService::named(service.max_decoding_message_size(SMALL_BYTES))
}

/// Whether this is a gRPC call.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(http::header::CONTENT_TYPE);
    content_type.is_some_and(|text| text.as_bytes().starts_with(GRPC))
}

/// The HTTP response of a node that has not started.
pub(crate) fn before_start<B>(lobby: &Lobby, request: &Request<B>) -> Response<Body> {
    let response = match request.uri().path() {
        "/livez" => "ok\n".into_response(),
        "/readyz" => probes::not_ready(&lobby.why()),
        _ => events::trouble(request, failures::not_started(lobby)),
    };
    response.map(Body::new)
}

/// Answers a request with a failure, in the format of the request.
pub(crate) fn refuse(request: &Request<Body>, failure: Failure) -> Response<Body> {
    match is_grpc(request) {
        true => Status::from(failure).into_http(),
        false => events::trouble(request, failure).map(Body::new),
    }
}

/// The deadline of a request, by gRPC or HTTP.
pub(crate) fn deadline(request: &Request<Body>) -> Instant {
    let headers = request.headers();
    match is_grpc(request) {
        true => deadline::within(headers, Duration::from_millis(DEADLINE_MS_MAX)),
        false => {
            // A malformed deadline is refused later.
            let usual = Duration::from_millis(json::DEADLINE_MS_DEFAULT);
            Instant::now() + json::deadline(headers).unwrap_or(usual)
        }
    }
}

/// The gRPC name of the method that a request calls. `None`: it is not a method of the API. Its
/// handler then checks the caller, if necessary.
pub(crate) fn method(request: &Request<Body>) -> Option<Cow<'_, str>> {
    let path = request.uri().path();
    match is_grpc(request) {
        true => (!path.starts_with(REFLECTION)).then_some(path.into()),
        false if path == events::PATH => Some(events::method(request).into()),
        false => services::method_at(path).map(Cow::Owned),
    }
}

/// Everything that the client port serves.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) grpc: Routes,
    pub(crate) web: Web,
}

/// When a request arrived that had to wait. Its deadline counts from then on.
#[derive(Clone, Copy)]
pub(crate) struct Received(pub(crate) Instant);

impl Port {
    /// Answers a request with a failure, and counts it like any answer.
    pub(crate) fn refuse(&self, request: &Request<Body>, failure: Failure) -> Response<Body> {
        let answer = refuse(request, failure);
        if !is_grpc(request) {
            self.web.count(&answer);
        }
        answer
    }

    /// Answers a request whose caller was checked.
    pub(crate) fn answer(&self, request: Request<Body>) -> Answering {
        match is_grpc(&request) {
            true => self.grpc.answer(request),
            false => self.web.answer(request),
        }
    }
}
