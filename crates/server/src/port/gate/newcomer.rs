//! Requests on a connection that has no place yet, because its caller has not identified itself or
//! all places are taken. Requests on other connections never come here.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use jeton_server_base::access;
use jeton_server_base::calls::{deadline, failures};
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_tls::Probation;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::{CONNECTION, HeaderValue};
use tonic::codegen::http::{Request, Response, Version};

use super::Gate;
use crate::port;

/// How long a call waits for another connection to close, unless its deadline comes first. So its
/// caller learns within a second that it should use another node.
const CONNECTION_WAIT: Duration = Duration::from_millis(400);
/// The memory that an open stream of HTTP/2 counts for. A few bytes open one, with large headers.
const STREAM_BYTES: usize = 16 * 1024;
/// From this age on, an answer by HTTP/1 ends its connection. So a prober that keeps its connection
/// opens another one, and doesn't send a request just when the probation ends.
const LAST_ANSWER_AFTER: Duration = Duration::from_secs(30);
/// The same after so many bytes, all of which count as memory of the connection.
const LAST_ANSWER_AFTER_BYTES: usize = 16 * 1024;

/// Answers a request on a connection on probation.
pub(super) async fn answer(
    gate: Gate,
    slot: Arc<ConnectionSlot>,
    mut request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let probation = slot.probation();
    let is_open_to_all = !gate.access.is_on();
    if !is_open_to_all {
        gate.access.recognize(&access::caller(request.extensions()));
    } else if request.body().is_end_stream() || !slot.is_within_limit() {
        slot.remote.identify();
    } else {
        let remote = Arc::clone(&slot.remote);
        request = request.map(|body| ObservedBody::wrap(body, move || remote.identify()));
    }
    let stream = (request.version() >= Version::HTTP_2).then(|| OpenStream::count(probation));
    let is_admitted = slot.allows(request.uri().path())
        || slot.wait(deadline::within(request.headers(), CONNECTION_WAIT)).await;
    let mut response = if is_admitted {
        gate.answer_within_limit(request).await?
    } else {
        port::refuse(&request, failures::no_connection_left())
    };
    // A stream is accepted before its request has ended. gRPC refuses with a header.
    let is_refused = response.headers().contains_key(Status::GRPC_STATUS);
    if is_open_to_all && response.status().is_success() && !is_refused {
        slot.remote.identify();
    }
    if probation.has_passed() {
        return Ok(response);
    }
    if stream.is_some() {
        let keep = move || {
            let _kept = &stream;
        };
        return Ok(response.map(|body| ObservedBody::wrap(body, keep)));
    }
    if probation.age() >= LAST_ANSWER_AFTER || probation.received() >= LAST_ANSWER_AFTER_BYTES {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Counts a stream as memory of its connection until this is dropped.
struct OpenStream(Arc<Probation>);

impl OpenStream {
    fn count(probation: &Arc<Probation>) -> Self {
        probation.hold(STREAM_BYTES);
        Self(Arc::clone(probation))
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.give_back(STREAM_BYTES);
    }
}

/// A body that keeps a function, and calls it when the last byte has been read.
struct ObservedBody {
    body: Body,
    at_end: Box<dyn Fn() + Send>,
}

impl ObservedBody {
    fn wrap(body: Body, at_end: impl Fn() + Send + 'static) -> Body {
        Body::new(Self { body, at_end: Box::new(at_end) })
    }
}

impl http_body::Body for ObservedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.as_ref().is_none_or(|frame| frame.is_ok() && self.body.is_end_stream()) {
            (self.at_end)();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
