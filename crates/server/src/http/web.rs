//! The paths of the HTTP interface, and their handlers.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::routing::{get, post};
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::oauth::{self, Clients};
use super::problem::Problem;
use super::{console, events, json, openapi, probes, services, signals};
use crate::dispatcher::Dispatcher;
use crate::metrics::REQUEST_SIZE;
use crate::request_room::RequestRoom;
use crate::service::local::{Answering, LocalService};
use crate::signals::status_list::StatusLists;
use crate::token_keys::AllTokenKeys;

/// Data that all handlers share.
pub(crate) struct Shared {
    pub(crate) dispatcher: Arc<Dispatcher>,
    /// The gRPC services that answer JSON requests.
    pub(crate) grpc: LocalService,
    /// The clients of the OAuth endpoints.
    pub(crate) clients: Clients,
    /// Keys that verify signed access tokens.
    pub(crate) token_keys: AllTokenKeys,
    /// Status lists that were requested recently.
    pub(crate) status_lists: StatusLists,
    /// Largest JSON body, in bytes.
    pub(crate) json_bytes_max: usize,
    /// Memory for large ones.
    pub(crate) room: Arc<RequestRoom>,
    /// Whether the console is served.
    pub(crate) console: bool,
}

/// The HTTP interface.
#[derive(Clone)]
pub(crate) struct Web {
    router: Router,
    shared: Arc<Shared>,
}

impl Web {
    pub(crate) fn new(shared: Shared) -> Self {
        let shared = Arc::new(shared);
        let mut router = Router::new()
            .route("/livez", get(probes::live))
            .route("/readyz", get(probes::ready))
            .route("/metrics", get(probes::metrics))
            .route("/openapi.json", get(openapi::serve))
            .route(events::PATH, get(events::watch))
            .merge(oauth::routes())
            .merge(signals::routes());
        if shared.console {
            router = router.merge(console::routes());
        }
        for (path, method) in services::methods() {
            let method = json::Method::new(&method, &shared);
            let answer = move |request: Request| method.answer(request);
            router = router.route(&path, post(answer));
        }
        let router = router
            .fallback(async |it: Request| Problem::unknown_path(it.uri().path()))
            .method_not_allowed_fallback(async |it: Request| {
                Problem::method_not_allowed(it.method())
            })
            .with_state(shared.clone());
        Self { router, shared }
    }

    /// Answers a request.
    pub(crate) fn answer(&self, request: http::Request<Body>) -> Answering {
        let answering = self.router.clone().call(request.map(axum::body::Body::new));
        let web = self.clone();
        Box::pin(async move {
            let response = answering.await?;
            web.count(&response);
            Ok(response.map(Body::new))
        })
    }

    /// Counts an answer.
    pub(super) fn count<B>(&self, answer: &http::Response<B>) {
        let (metrics, status) = (&self.shared.dispatcher.metrics, answer.status());
        metrics.http.count(status.as_u16());
        if status == http::StatusCode::PAYLOAD_TOO_LARGE {
            metrics.over_limit.count("", REQUEST_SIZE, &status);
        }
    }
}
