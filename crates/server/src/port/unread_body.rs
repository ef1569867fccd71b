//! Receives the rest of a short HTTP/2 request that was refused before its body was read.
//!
//! If the body stayed unread, the server would reset the stream after the response. RFC 9113 §8.1
//! allows that, but curl and other clients then discard the response. The body is not buffered, and
//! draining it has a timeout.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use jeton_server_api::grpc::in_process::ResponseFuture;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Version};

use crate::port::is_grpc;

/// How long the node waits for the rest of a refused request's body before it sends the refusal.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of body bytes to drain before sending a refusal.
const DISCARD_BYTES_MAX: usize = 64 * 1024;

/// Runs `handler`. If it refuses the request, drains the unread body before responding.
pub(crate) fn drain_body_on_refusal(
    request: Request<Body>,
    handler: impl FnOnce(Request<Body>) -> ResponseFuture,
) -> ResponseFuture {
    if request.version() != Version::HTTP_2 || is_grpc(&request) || request.body().is_end_stream() {
        return handler(request);
    }

    let (body_sender, mut body_receiver) = oneshot::channel();
    let response_future = handler(
        request.map(|body| Body::new(ReclaimableBody { body, return_sender: Some(body_sender) })),
    );

    Box::pin(async move {
        let response = response_future.await?;
        if !response.status().is_success()
            && let Ok(body) = body_receiver.try_recv()
        {
            // If the body doesn't arrive in time, respond anyway and let the stream be reset.
            let _ = timeout(DISCARD_TIMEOUT, discard(body)).await;
        }
        Ok(response)
    })
}

async fn discard(mut body: Body) {
    let mut bytes = 0;
    while bytes <= DISCARD_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes += frame.data_ref().map_or(0, Bytes::len);
    }
}

/// A wrapper around a request body. If the handler drops the body before reading all of it, the
/// wrapper sends the body through `return_sender`, so that the rest can be drained.
struct ReclaimableBody {
    body: Body,
    return_sender: Option<oneshot::Sender<Body>>,
}

impl http_body::Body for ReclaimableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ReclaimableBody {
    fn drop(&mut self) {
        if let Some(body_sender) = self.return_sender.take()
            && !self.body.is_end_stream()
        {
            // Handing the body back fails if the response has already been sent. The body then no
            // longer needs to be drained.
            let _ = body_sender.send(std::mem::take(&mut self.body));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::StreamBody;
    use tokio::time::{Instant, sleep};
    use tonic::codegen::http::Response;

    use super::*;

    fn refuse(_: Request<Body>) -> ResponseFuture {
        Box::pin(async { Ok(Response::builder().status(401).body(Body::empty()).unwrap()) })
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_is_sent_only_after_the_request_body_arrives_or_times_out() {
        for delay in [DISCARD_TIMEOUT / 5, DISCARD_TIMEOUT * 5] {
            let body = StreamBody::new(stream::once(async move {
                sleep(delay).await;
                Ok::<_, Status>(Frame::data(Bytes::from_static(b"{}")))
            }));
            let request = Request::post("/").version(Version::HTTP_2).body(Body::new(body));

            let started = Instant::now();
            assert_eq!(
                drain_body_on_refusal(request.unwrap(), refuse).await.unwrap().status(),
                401
            );
            assert_eq!(started.elapsed(), delay.min(DISCARD_TIMEOUT));
        }
    }
}
