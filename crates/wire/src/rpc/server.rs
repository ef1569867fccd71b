//! The server's side of a gRPC call.

pub use std::convert::Infallible;
pub use std::sync::Arc;
pub use std::task::{Context, Poll};

use bytes::Bytes;
use prost::{Message, Name};
// All re-exports in this file are for the generated services.
pub use tonic::body::Body;
pub use tonic::codegen::tokio_stream::Stream;
pub use tonic::codegen::{BoxFuture, Service, async_trait, http};
use tonic::server::Grpc;
pub use tonic::server::NamedService;
pub use tonic::{Request, Response, Status, Streaming};

use super::{BytesCodec, ResponseFuture};
use crate::codec::{WireCodec, decode_message};

/// The future that resolves to a call's HTTP response.
type HttpResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

/// The handler of a unary gRPC method, which takes and returns encoded messages.
pub type Method = Box<dyn FnOnce(Request<Bytes>) -> ResponseFuture<Bytes> + Send>;

/// Serves the calls of a gRPC service, and enforces the service's size limit for requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// Size of the largest request; 4 MiB if it is `None`.
    pub message_bytes_max: Option<usize>,
}

impl Limits {
    /// Serves a unary call without decoding its messages.
    pub fn unary_bytes(self, request: http::Request<Body>, method: Method) -> HttpResponseFuture {
        Box::pin(async move {
            let mut grpc =
                Grpc::new(BytesCodec).apply_max_message_size_config(self.message_bytes_max, None);
            Ok(grpc.unary(OneShotService(Some(method)), request).await)
        })
    }

    /// Serves a unary call.
    pub fn unary<Req, Resp, Fut>(
        self,
        request: http::Request<Body>,
        method: impl FnOnce(Request<Req>) -> Fut + Send + 'static,
    ) -> HttpResponseFuture
    where
        Req: Message + Name + Default + 'static,
        Resp: Message,
        Fut: Future<Output = Result<Response<Resp>, Status>> + Send,
    {
        let bytes_handler = |request: Request<Bytes>| -> ResponseFuture<Bytes> {
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let message = decode_message(bytes)?;
                let response = method(Request::from_parts(metadata, extensions, message)).await?;
                Ok(response.map(|message| message.encode_to_vec().into()))
            })
        };
        self.unary_bytes(request, Box::new(bytes_handler))
    }

    /// Serves a server-streaming call.
    pub fn server_streaming<Req, Resp, RespStream, Fut>(
        self,
        request: http::Request<Body>,
        method: impl FnOnce(Request<Req>) -> Fut + Send + 'static,
    ) -> HttpResponseFuture
    where
        Req: Message + Name + Default + 'static,
        Resp: Message + 'static,
        RespStream: Stream<Item = Result<Resp, Status>> + Send + 'static,
        Fut: Future<Output = Result<Response<RespStream>, Status>> + Send + 'static,
    {
        let codec = WireCodec::<Resp, Req>::default();
        Box::pin(async move {
            let mut grpc =
                Grpc::new(codec).apply_max_message_size_config(self.message_bytes_max, None);
            Ok(grpc.server_streaming(OneShotService(Some(method)), request).await)
        })
    }

    /// Serves a bidirectional streaming call.
    pub fn streaming<Req, Resp, RespStream, Fut>(
        self,
        request: http::Request<Body>,
        method: impl FnOnce(Request<Streaming<Req>>) -> Fut + Send + 'static,
    ) -> HttpResponseFuture
    where
        Req: Message + Name + Default + 'static,
        Resp: Message + 'static,
        RespStream: Stream<Item = Result<Resp, Status>> + Send + 'static,
        Fut: Future<Output = Result<Response<RespStream>, Status>> + Send + 'static,
    {
        let codec = WireCodec::<Resp, Req>::default();
        Box::pin(async move {
            let mut grpc =
                Grpc::new(codec).apply_max_message_size_config(self.message_bytes_max, None);
            Ok(grpc.streaming(OneShotService(Some(method)), request).await)
        })
    }
}

/// Responds with `UNIMPLEMENTED`.
pub fn unknown_method() -> HttpResponseFuture {
    let message = "there is no such method here; see the .proto files of this version";
    Box::pin(async move { Ok(Status::unimplemented(message).into_http()) })
}

/// Adapts an `FnOnce` handler to a `Service`, which tonic calls only once.
struct OneShotService<F>(Option<F>);

impl<F, Req, Resp, Fut> Service<Request<Req>> for OneShotService<F>
where
    F: FnOnce(Request<Req>) -> Fut,
    Fut: Future<Output = Result<Resp, Status>>,
{
    type Response = Resp;
    type Error = Status;
    type Future = Fut;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Req>) -> Fut {
        let method = self.0.take().expect("tonic calls the handler only once");
        method(request)
    }
}
