//! gRPC message framing: a compression flag byte, a four-byte length, and the message.
//!
//! This module replaces tonic's framing, which allocates whatever length a caller announces, and
//! keeps a stream's largest buffer as long as the stream is open. Here a large message must first
//! [reserve memory](crate::request_memory), and an idle stream holds no buffer.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures::{Stream, StreamExt as _};
use http_body::{Body as _, Frame};
use jeton_server_base::calls::failures::not_executed_failure;
use jeton_wire::failure::reason;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use crate::request_memory::{MemoryReservation, RequestMemory, SMALL_REQUEST_BYTES};

/// Length of the header that precedes each message.
const HEADER_BYTES: usize = 5;
/// The most bytes that are allocated for a message before its length is known.
const INITIAL_CAPACITY_MAX: usize = 256;
/// Timeout for receiving a message for which memory is reserved.
const LARGE_MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the messages of a request.
pub(crate) struct MessageReader {
    body: Body,
    /// The unread bytes of the last body frame.
    unread_bytes: Bytes,
    bytes_max: usize,
    memory_budget: Arc<RequestMemory>,
    /// The id of the caller to which reserved memory is charged.
    caller: u64,
}

/// A message, including its header.
pub(crate) struct FramedMessage {
    pub(crate) bytes: Bytes,
    /// `None` for a small message, which needs no reservation.
    pub(crate) reservation: Option<MemoryReservation>,
}

impl AsRef<[u8]> for FramedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl FramedMessage {
    /// Strips the header. The memory stays reserved as long as any slice of the message is in use.
    pub(crate) fn into_message(self) -> Bytes {
        let bytes = if self.reservation.is_some() { Bytes::from_owner(self) } else { self.bytes };
        bytes.slice(HEADER_BYTES..)
    }
}

impl MessageReader {
    /// Creates a reader for messages of up to `bytes_max` bytes. Memory is charged to `caller`.
    pub(crate) fn new(
        body: Body,
        bytes_max: usize,
        memory_budget: Arc<RequestMemory>,
        caller: u64,
    ) -> Self {
        Self { body, unread_bytes: Bytes::new(), bytes_max, memory_budget, caller }
    }

    /// Reads the next message, or `None` at the end of the request. Not cancellation safe.
    pub(crate) async fn next(&mut self) -> Result<Option<FramedMessage>, Status> {
        if !self.has_more().await? {
            return Ok(None);
        }

        let mut bytes =
            Vec::with_capacity(self.unread_bytes.len().clamp(HEADER_BYTES, INITIAL_CAPACITY_MAX));
        self.fill(&mut bytes, HEADER_BYTES).await?;
        let len = self.parse_length(&bytes)?;

        let reservation = if len > SMALL_REQUEST_BYTES {
            Some(self.memory_budget.reserve(self.caller, len).await?)
        } else {
            None
        };

        bytes.reserve_exact(len);
        let receive_body = self.fill(&mut bytes, HEADER_BYTES + len);
        // The timeout keeps a slow sender from holding its reservation indefinitely.
        match reservation {
            Some(_) => timeout(LARGE_MESSAGE_TIMEOUT, receive_body)
                .await
                .map_err(|_| receive_timeout())??,
            None => receive_body.await?,
        }
        Ok(Some(FramedMessage { bytes: bytes.into(), reservation }))
    }

    /// Reads the only message of a unary request. Fails if more data follows.
    pub(crate) async fn read_single(mut self) -> Result<Option<FramedMessage>, Status> {
        let message = self.next().await?;
        if message.is_some() && self.has_more().await? {
            Err(Status::invalid_argument("this method takes one message, not a stream"))
        } else {
            Ok(message)
        }
    }

    /// Validates a header, and returns the message length.
    fn parse_length(&self, mut header: &[u8]) -> Result<usize, Status> {
        let is_compressed = header.get_u8() != 0;
        let len = header.get_u32() as usize;
        let max = self.bytes_max;

        if is_compressed {
            return Err(Status::unimplemented("messages can't be compressed: disable compression"));
        }
        if len > max {
            return Err(Status::out_of_range(format!(
                "Error, decoded message length too large: found {len} bytes, the limit is: {max} \
                 bytes"
            )));
        }
        Ok(len)
    }

    /// Waits for at least one more byte. Returns `false` at the end of the request.
    async fn has_more(&mut self) -> Result<bool, Status> {
        while self.unread_bytes.is_empty() {
            // Drop the exhausted frame: even an empty slice of it would keep the connection's
            // buffer allocated.
            self.unread_bytes = Bytes::new();
            match poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
                Some(Ok(frame)) => self.unread_bytes = frame.into_data().unwrap_or_default(),
                Some(Err(status)) if status.code() != Code::Cancelled => return Err(status),
                // A cancellation by the caller counts as the end of the request.
                Some(Err(_)) | None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Appends request data to `bytes` until its length is `len`. Fails if the request ends first.
    async fn fill(&mut self, bytes: &mut Vec<u8>, len: usize) -> Result<(), Status> {
        while bytes.len() < len {
            if !self.has_more().await? {
                return Err(Status::internal("the request ends in the middle of a message"));
            }
            let chunk_len = self.unread_bytes.len().min(len - bytes.len());
            bytes.extend_from_slice(&self.unread_bytes[..chunk_len]);
            self.unread_bytes.advance(chunk_len);
        }
        Ok(())
    }
}

fn receive_timeout() -> Status {
    let message = format!(
        "a message did not arrive within {} s, and was not executed: send smaller ones",
        LARGE_MESSAGE_TIMEOUT.as_secs()
    );
    not_executed_failure(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, message).into()
}

/// Frames the message that `encode` appends. `capacity` is the message's expected size.
pub(crate) fn encode_frame(capacity: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + capacity);
    bytes.resize(HEADER_BYTES, 0);
    encode(&mut bytes);

    // Fill in the length. The first byte, the compression flag, stays 0.
    let len = u32::try_from(bytes.len() - HEADER_BYTES).expect("responses are far below 4 GiB");
    bytes[1..HEADER_BYTES].copy_from_slice(&len.to_be_bytes());
    bytes.into()
}

/// Builds a response that streams [framed](encode_frame) messages, up to the first error.
pub(crate) fn respond(
    messages: impl Stream<Item = Result<Bytes, Status>> + Send + Unpin + 'static,
) -> Response<Body> {
    let mut response = Response::new(Body::new(ResponseBody(Some(messages))));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// A gRPC response body, which yields the stream's messages and then the trailers with the status.
/// The stream becomes `None` when the body has ended.
struct ResponseBody<S>(Option<S>);

impl<S: Stream<Item = Result<Bytes, Status>> + Unpin> http_body::Body for ResponseBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(messages.poll_next_unpin(cx)) {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };

        self.0 = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use std::convert::Infallible;

    use futures::stream;

    use super::*;

    fn encode_frame(message: &impl Message) -> Bytes {
        super::encode_frame(0, |out| message.encode_raw(out))
    }

    const MESSAGE_BYTES_MAX: usize = 1 << 20;

    /// Returns a reader that receives `bytes` in chunks of `chunk_bytes`. After the last chunk, the
    /// request stays open unless `is_closed` is true.
    fn chunked_request(
        budget: &Arc<RequestMemory>,
        bytes: &[u8],
        chunk_bytes: usize,
        is_closed: bool,
    ) -> MessageReader {
        let pieces: Vec<_> = bytes.chunks(chunk_bytes).map(<[u8]>::to_vec).collect();
        let pieces = stream::iter(pieces).chain(stream::pending().take(usize::from(!is_closed)));
        let body = axum::body::Body::from_stream(pieces.map(Ok::<_, Infallible>));
        MessageReader::new(Body::new(body), MESSAGE_BYTES_MAX, Arc::clone(budget), 0)
    }

    fn budget() -> Arc<RequestMemory> {
        Arc::new(RequestMemory::new(0, MESSAGE_BYTES_MAX))
    }

    #[tokio::test]
    async fn messages_are_reassembled_from_any_chunk_size() {
        let texts = ["first".to_owned(), String::new(), "x".repeat(SMALL_REQUEST_BYTES)];
        let bytes = texts.iter().map(encode_frame).collect::<Vec<_>>().concat();
        for chunk_bytes in [1, 4, 7, 1_000, bytes.len()] {
            let mut incoming = chunked_request(&budget(), &bytes, chunk_bytes, true);
            for text in &texts {
                let message = incoming.next().await.unwrap().unwrap().into_message();
                assert_eq!(String::decode(message).unwrap(), *text);
            }
            assert!(incoming.next().await.unwrap().is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn malformed_unary_request_is_rejected() {
        for (bytes, is_closed, code) in [
            // A truncated header, and a truncated message.
            (&[0, 0, 0][..], true, Code::Internal),
            (&[0, 0, 0, 0, 2, 8], true, Code::Internal),
            // A compressed message.
            (&[1, 0, 0, 0, 0], true, Code::Unimplemented),
            // A length of one byte above the limit, and a large message that never arrives.
            (&[0, 0, 16, 0, 1], false, Code::OutOfRange),
            (&[0, 0, 16, 0, 0], false, Code::DeadlineExceeded),
            // Two empty messages.
            (&[0; 10], true, Code::InvalidArgument),
        ] {
            let read_error =
                chunked_request(&budget(), bytes, 100, is_closed).read_single().await.err();
            assert_eq!(read_error.map(|status| status.code()), Some(code), "{bytes:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn memory_stays_reserved_only_while_message_is_referenced() {
        let budget = budget();
        let large_frame = encode_frame(&"x".repeat(MESSAGE_BYTES_MAX - 4));

        // Keep a one-byte slice of each large message. Each slice keeps its whole message's memory
        // reserved, so the budget eventually runs out.
        let mut streams = Vec::new();
        let mut parts = Vec::new();
        let refusal = loop {
            streams.push(chunked_request(&budget, &large_frame, 16_384, false));
            match streams.last_mut().unwrap().next().await {
                Ok(message) => parts.push(message.unwrap().into_message().slice(..1)),
                Err(refusal) => break refusal,
            }
        };
        assert_eq!((parts.len(), refusal.code()), (8, Code::ResourceExhausted));

        // A small message can still be read, because it needs no memory reservation.
        assert!(
            chunked_request(&budget, &encode_frame(&"small".to_owned()), 100, true)
                .read_single()
                .await
                .is_ok()
        );

        // Dropping a message's last slice releases its reservation.
        parts.pop();
        assert!(chunked_request(&budget, &large_frame, 16_384, true).read_single().await.is_ok());
    }
}
