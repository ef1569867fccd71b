//! Sends requests to one node in any protocol, and reduces each response to its outcome.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use jeton_wire::Failure;
use jeton_wire::rpc::BytesCodec;
use memchr::memmem::find;
use prost_reflect::MethodDescriptor;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::COSTLY;
use super::api::{self, DEADLINE_MS};
use super::request::{Commands, Protocol, Request};

/// JSON responses up to this size are parsed to look for refusals. A larger response is assumed to
/// be successful, because it must contain a page of results or a stored value.
const PARSED_BYTES_MAX: usize = 32 * 1024;

/// The outcome of a request, ordered from best to worst. A request with several commands has the
/// worst of their outcomes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Answered,
    /// The node refused the request because of a limit or for another reason.
    Refused(String),
    /// The node reported that the deadline had passed, or that it had no leader.
    Late,
    /// The node closed the connection, didn't respond, or reported an internal error.
    Lost(String),
}

impl Outcome {
    pub fn from_refusal(code: &str, limit: &str) -> Self {
        Self::Refused(format!("{} {limit}", code.trim_start_matches("CODE_")))
    }

    /// Returns whether the tenant's rate limit refused the request. Whether a run reaches that
    /// limit depends on the machine's speed.
    pub fn is_rate_limited(&self) -> bool {
        let Self::Refused(reason) = self else { return false };
        reason.contains("too many costly") || reason.starts_with("TRYAGAIN")
    }

    pub fn from_failure(failure: &Failure) -> Self {
        Self::from_reason(&failure.reason, &failure.message)
    }

    pub fn from_reason(reason: &str, message: &str) -> Self {
        match reason {
            "DEADLINE_EXCEEDED"
            | "NOT_FRESH_ENOUGH"
            | "OUTCOME_UNKNOWN"
            | "NOT_PROPOSED"
            | "temporarily_unavailable" => Self::Late,
            "" | "TRANSPORT" | "INTERNAL" | "STORAGE_FAILED" | "server_error" => {
                Self::Lost(format!("{reason} {message}"))
            }
            _ => Self::Refused(format!("{reason} {message}")),
        }
    }

    fn from_redis_error(error: &[u8]) -> Self {
        let error = String::from_utf8_lossy(error);
        if error.starts_with("CLUSTERDOWN") || error.starts_with("ERR outcome unknown") {
            Self::Late
        } else {
            Self::Refused(error.into_owned())
        }
    }
}

/// A client of one node. It opens one socket per protocol, on first use.
pub struct Connection {
    address: String,
    database: usize,
    response_timeout: Duration,
    redis: Option<TcpStream>,
    http: Option<TcpStream>,
    grpc: Option<Channel>,
    /// The response bytes that have been read so far.
    buffer: Vec<u8>,
}

impl Connection {
    pub fn new(address: &str, database: usize, response_timeout: Duration) -> Self {
        let address = address.to_owned();
        let buffer = Vec::new();
        Self { address, database, response_timeout, redis: None, http: None, grpc: None, buffer }
    }

    pub async fn send(&mut self, request: &Request) -> Outcome {
        let bytes = request.template.fill();
        let count = request.operations;
        let outcome = match &request.protocol {
            Protocol::Redis => self.send_redis(&bytes, count, None).await,
            Protocol::RedisUnread(delay) => self.send_redis(&bytes, 0, Some(*delay)).await,
            Protocol::Grpc(method) => self.send_grpc(method, bytes, count).await,
            Protocol::Http(method) => self.send_http(&bytes, method.is_some()).await,
        };
        outcome.unwrap_or_else(|error| Outcome::Lost(format!("{error:#}")))
    }

    /// Returns the body of the last HTTP response.
    pub fn body(&self) -> &[u8] {
        &self.buffer
    }

    async fn open(&self) -> Result<TcpStream> {
        let socket = timeout(self.response_timeout, TcpStream::connect(&self.address)).await??;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// Sends Redis commands and reads `reply_count` replies. If `disconnect_after` is set, reads
    /// nothing and disconnects after that delay.
    async fn send_redis(
        &mut self,
        bytes: &[u8],
        reply_count: usize,
        disconnect_after: Option<Duration>,
    ) -> Result<Outcome> {
        let mut socket = match self.redis.take() {
            Some(socket) => socket,
            None => {
                // A new connection sends AUTH and SELECT first, and reads their two replies.
                let mut socket = self.open().await?;
                let select = Commands::line(format!("SELECT {}", self.database));
                let login = Commands::new(["AUTH", COSTLY, "any"]).then(&select).request();
                socket.write_all(&login.template.bytes).await?;
                match ResponseReader::new(&mut socket, &mut self.buffer, self.response_timeout)
                    .read_redis_replies(2)
                    .await?
                {
                    Outcome::Answered => socket,
                    refused => return Ok(refused),
                }
            }
        };

        let (reader, writer) = socket.split();
        if let Some(delay) = disconnect_after {
            return exchange(writer, bytes, sleep(delay).map(|()| Ok(Outcome::Answered))).await;
        }

        let reader = ResponseReader::new(reader, &mut self.buffer, self.response_timeout);
        let outcome = exchange(writer, bytes, reader.read_redis_replies(reply_count)).await?;
        self.redis = Some(socket);
        Ok(outcome)
    }

    async fn send_http(&mut self, bytes: &[u8], is_api: bool) -> Result<Outcome> {
        let mut socket = match self.http.take() {
            Some(socket) => socket,
            None => self.open().await?,
        };

        let (reader, writer) = socket.split();
        let reader = ResponseReader::new(reader, &mut self.buffer, self.response_timeout);
        let (status, is_reusable) = exchange(writer, bytes, reader.read_http_response()).await?;
        self.http = is_reusable.then_some(socket);

        // The JSON API reports a refusal in the body of a response with a success status. So a
        // success status is enough only for other endpoints, or if the body is too large to be a
        // refusal.
        if status < 400 && !(is_api && self.buffer.len() <= PARSED_BYTES_MAX) {
            return Ok(Outcome::Answered);
        }

        let body: Value = serde_json::from_slice(&self.buffer)
            .with_context(|| format!("status {status} came without JSON"))?;
        // The JSON API and the OAuth endpoints use different field names for errors.
        let text_field = |names: [&str; 2]| names.iter().find_map(|name| body[name].as_str());
        let reason = text_field(["reason", "error"]).unwrap_or_default();
        let message = text_field(["detail", "error_description"]).unwrap_or_default();

        Ok(match status {
            ..400 => api::json_outcome(&body),
            429 => Outcome::Refused(format!("{reason} {message}")),
            _ => Outcome::from_reason(reason, message),
        })
    }

    async fn send_grpc(
        &mut self,
        method: &MethodDescriptor,
        message: Bytes,
        operations: usize,
    ) -> Result<Outcome> {
        let channel = match self.grpc.take() {
            Some(channel) => channel,
            None => {
                let endpoint = Endpoint::from_shared(format!("http://{}", self.address))?;
                timeout(self.response_timeout, endpoint.connect()).await??
            }
        };

        let mut grpc = tonic::client::Grpc::new(self.grpc.insert(channel).clone())
            .max_decoding_message_size(usize::MAX);
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name()).parse()?;

        // Leave each request stream open on purpose, so that idle streams accumulate on the nodes.
        // This tests that an idle stream doesn't retain the memory of the large messages that it
        // has carried.
        let is_streaming = method.is_client_streaming();
        let endless_tail = stream::pending().take(usize::from(is_streaming));
        let mut request = tonic::Request::new(stream::iter([message]).chain(endless_tail));
        if !is_streaming {
            request.set_timeout(Duration::from_millis(DEADLINE_MS));
        }

        let call = async {
            grpc.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
            let mut responses = grpc.streaming(request, path, BytesCodec).await?.into_inner();
            let mut outcome = Outcome::Answered;
            let mut remaining = operations;
            while let Some(response) = responses.message().await? {
                outcome = outcome.max(api::protobuf_outcome(&method.output(), &response));
                remaining = remaining.saturating_sub(api::fields(&response).count());
                if is_streaming && remaining == 0 {
                    return Ok(outcome);
                }
            }
            Ok(if is_streaming { Outcome::Lost("the stream ended early".into()) } else { outcome })
        };

        let outcome =
            timeout(self.response_timeout, call).await.context("the node did not respond")?;
        Ok(outcome.unwrap_or_else(|status: Status| match status.code() {
            // The client's channel enforces the deadline, too, and may time out before the node
            // does.
            tonic::Code::Cancelled if status.message() == "Timeout expired" => Outcome::Late,
            // The node's gRPC library refuses a message that is too large, without Jeton's details.
            tonic::Code::OutOfRange => Outcome::from_reason("OUT_OF_RANGE", status.message()),
            _ => Outcome::from_failure(&status.into()),
        }))
    }
}

/// Writes a request while reading its response. A node may respond before it has read the whole
/// request, so write errors are ignored.
async fn exchange<T>(
    mut writer: tokio::net::tcp::WriteHalf<'_>,
    request: &[u8],
    response: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut response = std::pin::pin!(response);
    tokio::select! {
        response = &mut response => response,
        _ = writer.write_all(request) => response.await,
    }
}

/// Reads one response from a socket.
struct ResponseReader<'a, S> {
    socket: S,
    buffer: &'a mut Vec<u8>,
    response_timeout: Duration,
}

impl<'a, S: AsyncRead + Unpin> ResponseReader<'a, S> {
    fn new(socket: S, buffer: &'a mut Vec<u8>, response_timeout: Duration) -> Self {
        buffer.clear();
        Self { socket, buffer, response_timeout }
    }

    async fn read_more(&mut self) -> Result<()> {
        self.buffer.reserve(256 * 1024);
        match timeout(self.response_timeout, self.socket.read_buf(self.buffer)).await {
            Err(_) => bail!("the node did not respond"),
            Ok(Ok(0) | Err(_)) => bail!("the node closed the connection"),
            Ok(Ok(_)) => Ok(()),
        }
    }

    /// Skips `remaining` Redis replies. Returns the first error among them as the outcome.
    async fn read_redis_replies(mut self, mut remaining: usize) -> Result<Outcome> {
        // While a long bulk string is being skipped, `offset` may exceed the buffer's length,
        // because the end of the string has not been read yet.
        let mut outcome = Outcome::Answered;
        let mut offset = 0;
        while remaining > 0 || offset > self.buffer.len() {
            // Find the end of the line that begins at `offset`.
            let bytes = self.buffer.as_slice();
            let mut end = offset;
            while end < bytes.len() && bytes[end] != b'\n' {
                end += 1;
            }

            // If the line is incomplete, discard the parsed bytes and read more.
            if end >= bytes.len() {
                let consumed_bytes = offset.min(bytes.len());
                self.buffer.drain(..consumed_bytes);
                offset -= consumed_bytes;
                self.read_more().await?;
                continue;
            }

            let type_marker = bytes[offset];
            let start = offset + 1;
            (remaining, offset) = (remaining - 1, end + 1);
            let length = || str::from_utf8(&bytes[start..end - 1]).ok()?.parse::<usize>().ok();
            match type_marker {
                // Each element of an array is one more reply to skip.
                b'*' => remaining += length().unwrap_or(0),
                // Skip the content of a bulk string and its CRLF.
                b'$' => offset += length().map_or(0, |length| length + 2),
                b'-' if outcome == Outcome::Answered => {
                    outcome = Outcome::from_redis_error(&bytes[start..end - 1]);
                }
                _ => {}
            }
        }
        Ok(outcome)
    }

    /// Consumes the input up to and including `delimiter`. Returns the text before it in lower
    /// case.
    async fn read_until(&mut self, delimiter: &[u8]) -> Result<String> {
        loop {
            if let Some(end) = find(self.buffer, delimiter) {
                let text = String::from_utf8_lossy(&self.buffer[..end]).to_ascii_lowercase();
                self.buffer.drain(..end + delimiter.len());
                return Ok(text);
            }
            self.read_more().await?;
        }
    }

    async fn read_at_least(&mut self, bytes: usize) -> Result<()> {
        while self.buffer.len() < bytes {
            self.read_more().await?;
        }
        Ok(())
    }

    /// Reads an HTTP response, and leaves its body in the buffer. Returns the status and whether
    /// the socket is reusable. An event stream is read up to the end of its snapshot.
    async fn read_http_response(mut self) -> Result<(u16, bool)> {
        let head = self.read_until(b"\r\n\r\n").await?;
        // The status code follows "HTTP/1.1 ".
        let status = head.get(9..12).context("this is not HTTP")?.parse()?;

        if !head.contains("transfer-encoding: chunked") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            self.read_at_least(length.unwrap_or("0").parse()?).await?;
            return Ok((status, status < 400 && !head.contains("connection: close")));
        }

        // Each chunk consists of its length in hex, CRLF, its data and another CRLF.
        let mut body = Vec::new();
        let is_event_stream = head.contains("text/event-stream");
        loop {
            let length = usize::from_str_radix(&self.read_until(b"\r\n").await?, 16)?;
            self.read_at_least(length + 2).await?;
            let chunk = &self.buffer[..length];

            // The event that marks the end of a snapshot is short, and so are all events after it.
            // So it is enough to search the last 512 bytes of the chunk for that event.
            let tail = &chunk[length.saturating_sub(512)..];
            let end_markers = ["event: complete", "event: fresh", "event: end"];
            if length == 0
                || is_event_stream
                    && end_markers.iter().any(|marker| find(tail, marker.as_bytes()).is_some())
            {
                *self.buffer = body;
                return Ok((status, status < 400 && !is_event_stream));
            }

            if !is_event_stream {
                body.extend_from_slice(chunk);
            }
            self.buffer.drain(..length + 2);
        }
    }
}
