//! Limits the memory of responses that their caller has not read yet.
//!
//! Over HTTP/2, a caller can request a lot of data, read none of it, and still respond to pings.
//! These rules bound the memory that such a caller occupies:
//!
//! - A response is passed to the transport in chunks, as the caller reads it.
//! - A connection may buffer only a few pages of listings, and a limited number of bytes. Further
//!   reads from storage wait until the caller has read the buffered responses.
//! - A connection is closed if it has unread responses, and the caller has read nothing for
//!   [`READ_STALL_TIMEOUT`].
//! - The node is under *memory pressure* if the responses on all connections together exceed their
//!   limit. Reads from storage then stop for each connection above [`PRESSURE_SHARE_BYTES`], and
//!   such a connection is closed if it stalls for [`PRESSURE_STALL_TIMEOUT`].
//!
//! These rules also apply to pipelines. Other streams have their own limits, such as a watch's send
//! timeout.
//!
//! This module closes no connection itself. `connections::accept` polls `reader_state`, and closes
//! a stalled connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tonic::body::Body;

use crate::resources::accounts::Resource::ResponseBytes;
use crate::resources::accounts::{Account, UsageGuard};

/// The maximum number of pages of list results that one connection may buffer. The number is high
/// enough to keep the connection busy.
pub(crate) const PAGES_MAX: usize = 16;
/// The maximum size of one connection's unread responses, which is twice the size of [`PAGES_MAX`]
/// pages. Beyond it, reads from storage for that connection wait.
const CONNECTION_BYTES_MAX: usize = 32 << 20;
/// A connection is closed if its caller reads no byte of a pending response for this long.
pub(crate) const READ_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Replaces [`READ_STALL_TIMEOUT`] under memory pressure, for connections that buffer at least
/// [`PRESSURE_SHARE_BYTES`].
const PRESSURE_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How many bytes of unread responses a connection may buffer while the node is under memory
/// pressure.
const PRESSURE_SHARE_BYTES: usize = 1 << 20;
/// How often a connection checks whether its caller reads.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Polling interval while a read waits for capacity.
pub(crate) const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The size of the chunks in which a response is passed to the transport, which buffers each chunk
/// until the caller has read it.
const CHUNK_BYTES: usize = 16 * 1024;

/// Path fragments of the services that stream their responses and limit their buffering themselves.
const STREAMING_SERVICES: [&str; 5] = [
    "AuditService/ReadAuditLog",
    "WatchService/",
    "BackupService/",
    "grpc.health.v1.Health/",
    "grpc.reflection.v1.ServerReflection/",
];

/// The unread responses of one connection.
pub struct UnreadResponses {
    account: Arc<Account>,
    /// The limit for the responses on all connections together, in bytes.
    node_bytes_max: usize,
    /// Limits how many pages of list results the connection may buffer for unary calls.
    unary_pages: Arc<Semaphore>,
    /// Limits the buffered pages of pipelines. It is a separate semaphore, because a pipeline may
    /// need a permit while a unary call holds one.
    pipeline_pages: Arc<Semaphore>,
    responses: Mutex<BufferedResponses>,
}

struct BufferedResponses {
    count: usize,
    /// When the caller last received response bytes. It is also reset when a response becomes ready
    /// while no other response is unread, so that idle time doesn't count as a stall.
    last_read_at: Instant,
}

/// Counts a response as unread until it is dropped.
struct ResponseGuard {
    unread: Arc<UnreadResponses>,
    _bytes: UsageGuard,
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        let mut responses = self.unread.responses.lock();
        responses.count -= 1;
        responses.last_read_at = Instant::now();
    }
}

/// Whether a caller is reading its responses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReaderState {
    /// No responses are pending.
    Idle,
    /// Responses are pending, and the caller has read recently.
    Reading,
    /// Responses are pending, and the caller has read nothing within the timeout.
    Stalled,
}

/// Returns whether the method at `path` streams its responses and limits their buffering itself, as
/// a watch does.
pub fn is_stream(path: &str) -> bool {
    STREAMING_SERVICES.iter().any(|service| path.contains(service))
}

/// Returns whether the method's response counts as a page, of which a connection may buffer only a
/// few. That applies to `List…` and `Find…` methods, and to a JSON batch of operations.
pub fn is_page(path: &str) -> bool {
    if path == "/v1/PipelineService/Pipeline" {
        return true;
    }
    let method = path.rsplit('/').next().unwrap_or_default();
    method.starts_with("List") || method.starts_with("Find")
}

impl UnreadResponses {
    pub(crate) fn new(account: Arc<Account>, node_bytes_max: usize) -> Arc<Self> {
        let responses = Mutex::new(BufferedResponses { count: 0, last_read_at: Instant::now() });
        Arc::new(Self {
            account,
            node_bytes_max,
            unary_pages: Arc::new(Semaphore::new(PAGES_MAX)),
            pipeline_pages: Arc::new(Semaphore::new(PAGES_MAX)),
            responses,
        })
    }

    /// Creates a tracker without a node-wide limit, for the node's own calls.
    pub(crate) fn unbounded() -> Arc<Self> {
        Self::new(Arc::default(), usize::MAX)
    }

    /// Waits for permission to buffer one more page of list results for a unary call. Returns
    /// `None` on timeout.
    pub async fn acquire_page(&self, deadline: Instant) -> Option<OwnedSemaphorePermit> {
        acquire_permit(&self.unary_pages, deadline).await
    }

    /// Waits for permission to buffer one more page of list results for a pipeline. Returns `None`
    /// on timeout.
    pub(crate) async fn acquire_pipeline_page(
        &self,
        deadline: Instant,
    ) -> Option<OwnedSemaphorePermit> {
        acquire_permit(&self.pipeline_pages, deadline).await
    }

    /// Waits until the connection's unread responses are below its limit. Returns `false` if the
    /// deadline passes first.
    pub(crate) async fn wait_for_capacity(&self, deadline: Instant) -> bool {
        while self.is_full() {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(CAPACITY_POLL_INTERVAL).await;
        }
        true
    }

    /// Whether a response of this size may be buffered now.
    pub fn can_buffer(&self, bytes: usize) -> bool {
        bytes < PRESSURE_SHARE_BYTES || !self.is_under_pressure()
    }

    /// Waits until the node is short of memory for responses while this connection buffers more
    /// than it is allowed. A write that is blocked on the connection must then be aborted.
    pub async fn wait_for_eviction(&self) {
        loop {
            sleep(PRESSURE_STALL_TIMEOUT).await;
            if self.is_under_pressure() && self.is_full() {
                return;
            }
        }
    }

    /// Whether the responses on all connections take too much memory together.
    fn is_under_pressure(&self) -> bool {
        self.account.node_usage(ResponseBytes) >= self.node_bytes_max
    }

    /// Returns whether the connection has reached its limit of unread bytes, so that reads must
    /// wait.
    pub(crate) fn is_full(&self) -> bool {
        let byte_limit =
            if self.is_under_pressure() { PRESSURE_SHARE_BYTES } else { CONNECTION_BYTES_MAX };
        self.account.usage(ResponseBytes) >= byte_limit
    }

    #[cfg(test)]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.account.usage(ResponseBytes)
    }

    /// Counts `bytes` towards the connection's limit, until the returned guard is dropped.
    pub fn hold(&self, bytes: usize) -> UsageGuard {
        self.account.acquire(ResponseBytes, bytes)
    }

    /// Counts a response as unread until the returned guard is dropped.
    fn track_response(self: &Arc<Self>, bytes: usize) -> ResponseGuard {
        let mut responses = self.responses.lock();
        if responses.count == 0 {
            responses.last_read_at = Instant::now();
        }
        responses.count += 1;
        drop(responses);
        ResponseGuard { unread: Arc::clone(self), _bytes: self.hold(bytes) }
    }

    /// Wraps the body of a response, which counts as unread until the caller has read all of it.
    pub fn count_until_read(
        self: &Arc<Self>,
        mut body: Body,
        page: Option<OwnedSemaphorePermit>,
    ) -> Body {
        // Read the body's first frame now, so that its bytes count as unread at once. Most bodies
        // are already fully in memory, but reveal their size only when polled.
        let mut first_frame = None;
        let mut cx = Context::from_waker(Waker::noop());
        if let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(&mut cx) {
            first_frame = Some(frame);
        }

        let guard =
            first_frame.as_ref().map(|first| self.track_response(frame_len(first.as_ref())));
        let unread = Arc::clone(self);
        Body::new(CountedBody {
            body,
            first_frame,
            remaining_bytes: Bytes::new(),
            unread,
            guard,
            _page_permit: page,
        })
    }

    /// Returns whether the caller is idle, reading or stalled.
    pub(crate) fn reader_state(&self) -> ReaderState {
        let responses = self.responses.lock();
        let is_over_share = self.is_under_pressure() && self.is_full();
        let stall_timeout = if is_over_share { PRESSURE_STALL_TIMEOUT } else { READ_STALL_TIMEOUT };
        if responses.count == 0 {
            ReaderState::Idle
        } else if responses.last_read_at.elapsed() < stall_timeout {
            ReaderState::Reading
        } else {
            ReaderState::Stalled
        }
    }
}

type FrameResult = Result<Frame<Bytes>, Status>;

fn frame_len(frame: Option<&FrameResult>) -> usize {
    let Some(Ok(frame)) = frame else { return 0 };
    frame.data_ref().map_or(0, Bytes::len)
}

async fn acquire_permit(pages: &Arc<Semaphore>, deadline: Instant) -> Option<OwnedSemaphorePermit> {
    timeout_at(deadline, Arc::clone(pages).acquire_owned()).await.ok()?.ok()
}

/// A response body that is sent in chunks, and counts as unread until the transport has taken it.
struct CountedBody {
    body: Body,
    /// The body's first frame, if it was read ahead to learn its size and hasn't been sent yet.
    /// `Some(None)` means that the body has ended without any frame.
    first_frame: Option<Option<FrameResult>>,
    /// The bytes of the current body frame that have not been passed to the transport yet.
    remaining_bytes: Bytes,
    unread: Arc<UnreadResponses>,
    /// Counts the current body frame as not yet received by the caller. `None` while the body's
    /// next frame isn't ready.
    guard: Option<ResponseGuard>,
    _page_permit: Option<OwnedSemaphorePermit>,
}

impl CountedBody {
    fn next_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        if let Some(first) = self.first_frame.take() {
            return Poll::Ready(first);
        }
        self.guard = None;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.guard = Some(self.unread.track_response(frame_len(frame.as_ref())));
        Poll::Ready(frame)
    }
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    /// Returns the next chunk. The transport polls only when the caller can receive more, so each
    /// poll counts as progress by the caller.
    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        self.unread.responses.lock().last_read_at = Instant::now();

        while self.remaining_bytes.is_empty() {
            match ready!(self.next_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.remaining_bytes = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }

        let chunk_len = self.remaining_bytes.len().min(CHUNK_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.remaining_bytes.split_to(chunk_len)))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.first_frame {
            Some(first) => first.is_none(),
            None => self.remaining_bytes.is_empty() && self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let first_frame_len =
            self.first_frame.as_ref().map_or(0, |frame| frame_len(frame.as_ref()));
        let hint = self.body.size_hint();
        let buffered_len = (self.remaining_bytes.len() + first_frame_len) as u64;

        let mut total = SizeHint::new();
        total.set_lower(hint.lower() + buffered_len);
        if let Some(upper) = hint.upper() {
            total.set_upper(upper + buffered_len);
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::descriptors::API;

    async fn next(body: &mut Body) -> Option<Bytes> {
        let frame = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await?;
        frame.expect("no failure").into_data().ok()
    }

    #[test]
    fn streaming_methods_are_recognized_by_their_path() {
        let methods = API.services().flat_map(|service| service.methods().collect::<Vec<_>>());
        let mut streams = 0;
        for method in methods.filter(|method| method.is_server_streaming()) {
            let service = method.parent_service().full_name().to_owned();
            if service.ends_with("PipelineService") {
                continue;
            }
            assert!(is_stream(&format!("/{service}/{}", method.name())), "{service}");
            streams += 1;
        }

        assert!(streams > 2);
        assert!(!is_stream("/jeton.v1.TokenService/ListFamilies"));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_shortage_aborts_sending_a_large_unread_response() {
        let unread = UnreadResponses::new(Arc::default(), 4 * PRESSURE_SHARE_BYTES);
        let _held = unread.hold(2 * PRESSURE_SHARE_BYTES);
        assert!(unread.can_buffer(8 * PRESSURE_SHARE_BYTES));
        assert!(
            timeout_at(Instant::now() + READ_STALL_TIMEOUT, unread.wait_for_eviction())
                .await
                .is_err()
        );

        // The total now reaches the node's limit, which causes memory pressure.
        let _more = unread.hold(2 * PRESSURE_SHARE_BYTES);
        assert!(
            unread.can_buffer(PRESSURE_SHARE_BYTES - 1) && !unread.can_buffer(PRESSURE_SHARE_BYTES)
        );
        assert!(
            timeout_at(Instant::now() + READ_STALL_TIMEOUT, unread.wait_for_eviction())
                .await
                .is_ok()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn caller_counts_as_stalled_only_if_it_reads_nothing_for_the_whole_timeout() {
        let unread = UnreadResponses::unbounded();
        assert_eq!(unread.reader_state(), ReaderState::Idle);

        let bytes = Bytes::from(vec![7; 2 * CHUNK_BYTES + 1]);
        let mut body = unread.count_until_read(Body::new(axum::body::Body::from(bytes)), None);
        assert_eq!(body.size_hint().exact(), Some(2 * CHUNK_BYTES as u64 + 1));

        for chunk_len in [CHUNK_BYTES, CHUNK_BYTES, 1] {
            tokio::time::advance(READ_STALL_TIMEOUT - Duration::from_secs(1)).await;
            assert_eq!(unread.reader_state(), ReaderState::Reading);
            assert_eq!(next(&mut body).await.expect("a chunk").len(), chunk_len);
        }

        tokio::time::advance(READ_STALL_TIMEOUT).await;
        assert_eq!(unread.reader_state(), ReaderState::Stalled, "the body's end was never read");

        let mut other = unread.count_until_read(Body::new(axum::body::Body::from("another")), None);
        assert!(next(&mut other).await.is_some());
        assert_eq!(unread.reader_state(), ReaderState::Reading, "reading any response is progress");

        tokio::time::advance(READ_STALL_TIMEOUT).await;
        drop((body, other));
        assert_eq!(unread.reader_state(), ReaderState::Idle);
        assert_eq!(unread.buffered_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn memory_shortage_disconnects_only_callers_with_many_unread_response_bytes() {
        let short_deadline = || Instant::now() + Duration::from_millis(100);
        let node_account = Arc::default();
        let new_connection =
            || UnreadResponses::new(Account::for_caller(&node_account), 3 * PRESSURE_SHARE_BYTES);
        let heavy_connection = new_connection();
        let light_connection = new_connection();
        let buffer_response = |shares: usize| {
            let bytes = Bytes::from(vec![7; shares * PRESSURE_SHARE_BYTES]);
            heavy_connection.count_until_read(Body::new(axum::body::Body::from(bytes)), None)
        };

        let first = buffer_response(2);
        assert!(
            heavy_connection.wait_for_capacity(short_deadline()).await,
            "there is no memory pressure yet"
        );
        let second = buffer_response(1);
        assert!(
            !heavy_connection.wait_for_capacity(short_deadline()).await,
            "it exceeds its share under pressure"
        );

        let small_response =
            light_connection.count_until_read(Body::new(axum::body::Body::from("small")), None);
        assert!(
            light_connection.wait_for_capacity(short_deadline()).await,
            "other connections are still served"
        );

        tokio::time::advance(PRESSURE_STALL_TIMEOUT).await;
        assert_eq!(heavy_connection.reader_state(), ReaderState::Stalled);
        assert_eq!(light_connection.reader_state(), ReaderState::Reading, "it is within its share");

        drop((first, second, small_response));
        assert!(heavy_connection.wait_for_capacity(short_deadline()).await);

        let guard = light_connection.hold(CONNECTION_BYTES_MAX);
        assert!(
            !light_connection.wait_for_capacity(short_deadline()).await,
            "a full connection must wait"
        );
        drop(guard);
        assert_eq!(node_account.usage(ResponseBytes), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_buffers_a_limited_number_of_list_responses() {
        let unread = UnreadResponses::unbounded();
        let short_deadline = || Instant::now() + Duration::from_secs(1);
        let mut pages = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = unread.acquire_page(short_deadline()).await;
            assert!(page.is_some());
            let body = Body::new(axum::body::Body::from("a page"));
            pages.push(unread.count_until_read(body, page));
        }

        assert!(unread.acquire_page(short_deadline()).await.is_none());
        pages.pop();
        assert!(unread.acquire_page(short_deadline()).await.is_some());
    }
}
