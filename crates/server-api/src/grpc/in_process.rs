//! Calls this process's gRPC services directly, without a connection. The HTTP interface uses this
//! to serve JSON requests.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use jeton_server_base::access;
pub use jeton_server_base::calls::ResponseFuture;
use jeton_wire::Failure;
use jeton_wire::rpc::client::RpcClient;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::http::{self, Extensions};
use tonic::server::NamedService;

/// A service of this process, called without a connection.
#[derive(Clone)]
pub struct LocalService(Arc<Handler>);

type Handler = dyn Fn(http::Request<Body>) -> ResponseFuture + Send + Sync;

impl LocalService {
    /// Wraps a service that tonic has generated, and returns it with its gRPC service name.
    pub fn named<S>(service: S) -> (&'static str, Self)
    where
        S: NamedService + Service<http::Request<Body>, Future = ResponseFuture>,
        S: Clone + Send + Sync + 'static,
    {
        (S::NAME, Self::from_fn(move |request| service.clone().call(request)))
    }

    /// Creates a service that passes every request to `handler`.
    pub fn from_fn(
        handler: impl Fn(http::Request<Body>) -> ResponseFuture + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(handler))
    }

    pub fn handle(&self, request: http::Request<Body>) -> ResponseFuture {
        (self.0)(request)
    }

    /// Returns a service whose calls run with the permissions of the caller recorded in a request's
    /// `extensions`.
    pub fn on_behalf_of(&self, extensions: &Extensions) -> Self {
        let service = self.clone();
        let caller = access::caller(extensions);
        Self::from_fn(move |mut request| {
            request.extensions_mut().insert(Arc::clone(&caller));
            service.handle(request)
        })
    }

    /// Calls a method with an encoded message, and returns the encoded response.
    pub async fn unary(
        self,
        path: &PathAndQuery,
        message: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, Failure> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        let client = RpcClient::new(self).max_decoding_message_size(usize::MAX);
        let response = client.send(path.clone(), request).await;
        Ok(response.map_err(|status| Failure::from(&status))?.into_inner())
    }
}

impl Service<http::Request<Body>> for LocalService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.handle(request)
    }
}
