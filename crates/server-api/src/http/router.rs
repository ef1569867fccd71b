//! The paths of the HTTP interface, and their handlers.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::routing::{get, post};
use jeton_server_base::metrics::{Metrics, REQUEST_SIZE};
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::json::{self, JsonApi};
use super::problem::ProblemDetails;
use super::{console, openapi, paths, probes, server_sent_events};
use crate::grpc::in_process::ResponseFuture;

/// Routes the client port's plain HTTP requests to their handlers.
#[derive(Clone)]
pub struct HttpRouter {
    router: Router,
    metrics: Arc<Metrics>,
}

impl HttpRouter {
    /// Creates the router. `other_routes` has the routes of other HTTP-based protocols.
    pub fn new(api: JsonApi, has_console: bool, other_routes: Router) -> Self {
        let services = Arc::clone(api.dispatcher.services());
        let api = Arc::new(api);
        let metrics = Arc::clone(&services.metrics);

        // Each `with_state` supplies the state of the routes added since the previous one.
        let mut router = Router::new()
            .route("/livez", get(probes::handle_liveness_check))
            .route("/readyz", get(probes::handle_readiness_check))
            .route("/metrics", get(probes::metrics))
            .with_state(services)
            .route("/openapi.json", get(openapi::serve))
            .route(server_sent_events::PATH, get(server_sent_events::watch))
            .with_state(api.grpc.clone())
            .merge(other_routes);
        if has_console {
            router = router.merge(console::routes());
        }

        for (path, method) in paths::methods() {
            let json_handler = json::JsonMethodHandler::new(&method, &api);
            let handler = move |request: Request| json_handler.handle(request);
            router = router.route(&path, post(handler));
        }

        let router = router
            .fallback(async |request: Request| ProblemDetails::unknown_path(request.uri().path()))
            .method_not_allowed_fallback(async |request: Request| {
                ProblemDetails::method_not_allowed(request.method())
            });
        Self { router, metrics }
    }

    /// Handles an HTTP request.
    pub fn handle(&self, request: http::Request<Body>) -> ResponseFuture {
        let response_future = self.router.clone().call(request.map(axum::body::Body::new));
        let router = self.clone();
        Box::pin(async move {
            let response = response_future.await?;
            router.record_response(&response);
            Ok(response.map(Body::new))
        })
    }

    /// Records a response in the metrics.
    pub fn record_response<B>(&self, response: &http::Response<B>) {
        let metrics = &self.metrics;
        let status = response.status();
        metrics.http.count(status.as_u16());
        if status == http::StatusCode::PAYLOAD_TOO_LARGE {
            metrics.over_limit.count("", REQUEST_SIZE, &status);
        }
    }
}
