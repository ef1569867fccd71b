//! The gRPC services of the client port, by their paths. Operations have no services here:
//! [`unary`] answers all of them.

use std::collections::HashMap;
use std::sync::Arc;

use jeton_wire::operation::Kind;
use jeton_wire::rpc::server::Limits;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, http};
use tonic::{Code, Status};

use crate::access;
use crate::dispatcher::Dispatcher;
use crate::service::local::{Answering, LocalService};
use crate::service::unary;

/// Passes each call to the service in its path.
#[derive(Clone)]
pub(crate) struct Routes {
    dispatcher: Arc<Dispatcher>,
    /// The limits for operations.
    limits: Limits,
    services: Arc<HashMap<&'static str, LocalService>>,
}

impl Routes {
    /// Creates routes for operations only. `bytes_max` limits the size of their requests.
    pub(crate) fn new(dispatcher: &Arc<Dispatcher>, bytes_max: usize) -> Self {
        let (dispatcher, services) = (Arc::clone(dispatcher), Arc::default());
        Self { dispatcher, limits: Limits { message_bytes_max: Some(bytes_max) }, services }
    }

    /// Adds other services, by their names.
    pub(crate) fn with(
        mut self,
        services: impl IntoIterator<Item = (&'static str, LocalService)>,
    ) -> Self {
        Arc::make_mut(&mut self.services).extend(services);
        self
    }

    /// The service for a path that is not an operation's.
    pub(crate) fn service(&self, path: &str) -> Option<LocalService> {
        self.services.get(path.split('/').nth(1)?).cloned()
    }

    /// Answers a call whose caller was checked. Only the service in question is cloned.
    pub(crate) fn answer(&self, request: http::Request<Body>) -> Answering {
        let path = request.uri().path();
        if let Some(kind) = Kind::at(path) {
            let dispatcher = Arc::clone(&self.dispatcher);
            let call = move |request| -> BoxFuture<_, _> {
                Box::pin(unary::call(dispatcher, kind, request))
            };
            let answering = self.limits.bytes(request, Box::new(call));
            let over_limit = Arc::clone(&self.dispatcher.metrics.over_limit);
            return Box::pin(async move {
                let answer = answering.await?;
                // The transport refuses a message that is too large, before the call begins.
                let status = Status::from_header_map(answer.headers());
                if let Some(status) = status.filter(|it| it.code() == Code::OutOfRange) {
                    over_limit.count_status(&status);
                }
                Ok(answer)
            });
        }
        let Some(service) = self.service(path) else {
            return Box::pin(async {
                let words = "there is no such service here; see the .proto files of this version";
                Ok(Status::unimplemented(words).into_http())
            });
        };
        let caller = access::caller(request.extensions());
        self.dispatcher.access.audited(&caller, request, move |request| service.answer(request))
    }
}
