//! Routes the client port's gRPC calls by path. [`unary`] handles all operations, so they need no
//! services here.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use jeton_server_base::access;
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_server_base::operations::dispatcher::Dispatcher;
use jeton_server_base::operations::unary;
use jeton_wire::operation::Kind;
use jeton_wire::rpc::server::Limits;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};

use crate::grpc::frames::Incoming;
use crate::grpc::in_process::{LocalService, ResponseFuture};
use crate::grpc::{pipeline, reflection, watch};
use crate::request_room::RequestRoom;

/// Request size limit of services that have no limit of their own.
const USUAL_BYTES_MAX: usize = 4 << 20;

/// Passes each call to the service in its path.
#[derive(Clone)]
pub struct GrpcRoutes {
    dispatcher: Arc<Dispatcher>,
    /// Request size limit of operations.
    bytes_max: usize,
    room: Arc<RequestRoom>,
    services: Arc<HashMap<&'static str, LocalService>>,
}

/// Whether a method accepts a stream of requests.
fn takes_stream(path: &str) -> bool {
    [pipeline::PIPELINE, watch::WATCH].contains(&path) || path.starts_with(reflection::REFLECTION)
}

impl GrpcRoutes {
    /// Creates routes for operations only. `bytes_max` limits the size of their requests.
    pub fn new(dispatcher: &Arc<Dispatcher>, bytes_max: usize, room: &Arc<RequestRoom>) -> Self {
        let dispatcher = Arc::clone(dispatcher);
        let room = Arc::clone(room);
        Self { dispatcher, bytes_max, room, services: Arc::default() }
    }

    /// Adds other services, by their names.
    pub fn with(
        mut self,
        services: impl IntoIterator<Item = (&'static str, LocalService)>,
    ) -> Self {
        Arc::make_mut(&mut self.services).extend(services);
        self
    }

    /// Looks up the service for a path. Operations are not included.
    pub fn service(&self, path: &str) -> Option<LocalService> {
        self.services.get(path.split('/').nth(1)?).cloned()
    }

    /// Handles a call whose caller was checked. In-process calls reserve no memory, because the
    /// request that they serve has already done so.
    pub fn answer(&self, request: http::Request<Body>) -> ResponseFuture {
        let is_own = request.extensions().get::<Arc<ConnectionSlot>>().is_none();
        if is_own || takes_stream(request.uri().path()) {
            self.pass_on(request)
        } else {
            Box::pin(self.clone().answer_when_read(request))
        }
    }

    /// Reads the request, and dispatches it. Its memory stays reserved until the response begins.
    async fn answer_when_read(
        self,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Infallible> {
        let (head, body) = request.into_parts();
        let least = if Kind::at(head.uri.path()).is_some() { 0 } else { USUAL_BYTES_MAX };
        let services = self.dispatcher.services();
        let caller = services.admission.requester(&access::caller(&head.extensions)).number();
        let incoming =
            Incoming::new(body, self.bytes_max.max(least), Arc::clone(&self.room), caller);
        let (bytes, _room) = match incoming.only().await {
            Ok(message) => message.map(|it| (it.bytes, it.room)).unwrap_or_default(),
            Err(status) => {
                services.metrics.over_limit.count_status(&status);
                return Ok(status.into_http());
            }
        };
        let body = Body::new(axum::body::Body::from(bytes));
        self.pass_on(http::Request::from_parts(head, body)).await
    }

    /// Dispatches a call to the service for its path, cloning only that service.
    fn pass_on(&self, request: http::Request<Body>) -> ResponseFuture {
        let path = request.uri().path();
        if let Some(kind) = Kind::at(path) {
            let dispatcher = Arc::clone(&self.dispatcher);
            let call = move |request| -> BoxFuture<_, _> {
                Box::pin(unary::call(dispatcher, kind, request))
            };
            return Limits { message_bytes_max: Some(self.bytes_max) }
                .bytes(request, Box::new(call));
        }
        let Some(service) = self.service(path) else {
            return Box::pin(async {
                let words = "there is no such service here; see the .proto files of this version";
                Ok(Status::unimplemented(words).into_http())
            });
        };
        let caller = access::caller(request.extensions());
        let access = &self.dispatcher.services().access;
        access.audited(&caller, request, move |request| service.answer(request))
    }
}
