//! Limits the memory of responses that their caller has not read yet.
//!
//! Over HTTP/2 a caller may request much, read nothing, and still answer pings. Therefore
//!
//! - a response leaves memory chunk by chunk, as its caller reads it;
//! - only a few pages of listings are in memory for one connection, and a limited number of other
//!   bytes. The next ones are read from storage when the caller has read those;
//! - a connection is closed if responses wait on it and the caller has read nothing for
//!   [`READ_STALL_TIMEOUT`];
//! - if the responses on all connections take too much memory together, nothing more is read for
//!   connections above their share. These are closed after [`PRESSURE_STALL_TIMEOUT`].
//!
//! Pipelines count here, too. Other streams have their own limits, such as a watch's send timeout.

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

use crate::resources::accounts::Resource::AnswerBytes;
use crate::resources::accounts::{Account, Holding};

/// Pages that one caller may have in memory: enough to keep a connection busy.
pub(crate) const PAGES_MAX: usize = 16;
/// Limit for one connection's unread bytes, twice the size of all its pages. Beyond it, nothing
/// more is read for the connection.
const OWN_BYTES: usize = 32 << 20;
/// A connection is closed if its caller reads no byte of a pending response for this long.
pub(crate) const TAKE_TIME: Duration = Duration::from_secs(30);
/// The shorter stall timeout for connections above their share under memory pressure.
const CROWDED_TAKE_TIME: Duration = Duration::from_secs(1);
/// A connection's share under memory pressure.
const SHARE_BYTES: usize = 1 << 20;
/// How often a connection checks whether its caller reads.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Polling interval while a read waits for capacity.
pub(crate) const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// Bytes that the transport gets at once. It keeps them in memory until the caller has read them.
const PIECE_BYTES: usize = 16 * 1024;

/// Path fragments of services whose responses are streams with their own limits.
const STREAMS: [&str; 5] = [
    "AuditService/ReadAuditLog",
    "WatchService/",
    "BackupService/",
    "grpc.health.v1.Health/",
    "grpc.reflection.v1.ServerReflection/",
];

/// The unread responses of one connection.
pub struct Unread {
    account: Arc<Account>,
    /// The limit for the responses on all connections together, in bytes.
    bytes_max: usize,
    /// Permits for pages: of single calls, and of pipelines. They are separate, since a pipeline
    /// may need a page while a call has one.
    pages: [Arc<Semaphore>; 2],
    answers: Mutex<HeldResponses>,
}

struct HeldResponses {
    count: usize,
    /// When the caller last read something, or when the first response became ready.
    taken: Instant,
}

/// Counts a response as unread until it is dropped.
struct HeldResponse {
    unread: Arc<Unread>,
    _bytes: Holding,
}

impl Drop for HeldResponse {
    fn drop(&mut self) {
        let mut answers = self.unread.answers.lock();
        answers.count -= 1;
        answers.taken = Instant::now();
    }
}

/// Whether a caller is reading its responses.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadingSpeed {
    /// No responses are pending.
    Nothing,
    /// Responses are pending, and the caller has read recently.
    Slowly,
    /// Responses are pending, and the caller has read nothing within the timeout.
    Ignored,
}

/// Whether the method returns a stream with its own limits.
pub fn is_stream(path: &str) -> bool {
    STREAMS.iter().any(|service| path.contains(service))
}

/// Whether the method's response may be as large as a page: a listing, or the JSON responses to
/// several operations.
pub fn is_page(path: &str) -> bool {
    if path == "/v1/PipelineService/Pipeline" {
        return true;
    }
    let method = path.rsplit('/').next().unwrap_or_default();
    method.starts_with("List") || method.starts_with("Find")
}

impl Unread {
    pub(crate) fn new(account: Arc<Account>, bytes_max: usize) -> Arc<Self> {
        let pages = || Arc::new(Semaphore::new(PAGES_MAX));
        let answers = Mutex::new(HeldResponses { count: 0, taken: Instant::now() });
        Arc::new(Self { account, bytes_max, pages: [pages(), pages()], answers })
    }

    /// Creates a tracker without a node-wide limit, for the node's own calls.
    pub(crate) fn unbounded() -> Arc<Self> {
        Self::new(Arc::default(), usize::MAX)
    }

    /// Acquires a page permit for a unary call. Returns `None` on timeout.
    pub async fn page(&self, until: Instant) -> Option<OwnedSemaphorePermit> {
        room_in(&self.pages[0], until).await
    }

    /// Acquires a page permit for a pipeline. Returns `None` on timeout.
    pub(crate) async fn piped_page(&self, until: Instant) -> Option<OwnedSemaphorePermit> {
        room_in(&self.pages[1], until).await
    }

    /// Waits until more may be read from storage for this caller. Returns `false` if the caller
    /// reads too little in time.
    pub(crate) async fn room(&self, until: Instant) -> bool {
        while self.is_full() {
            if Instant::now() >= until {
                return false;
            }
            sleep(ROOM_PAUSE).await;
        }
        true
    }

    /// Whether a response of this size may be buffered now.
    pub fn takes(&self, bytes: usize) -> bool {
        bytes < SHARE_BYTES || !self.is_crowded()
    }

    /// Resolves when a blocked write must be aborted, because the connection exceeds its share
    /// under memory pressure.
    pub async fn in_the_way(&self) {
        loop {
            sleep(CROWDED_TAKE_TIME).await;
            if self.is_crowded() && self.is_full() {
                return;
            }
        }
    }

    /// Whether the responses on all connections take too much memory together.
    fn is_crowded(&self) -> bool {
        self.account.taken_by_all(AnswerBytes) >= self.bytes_max
    }

    /// Whether nothing more may be read for this caller now.
    pub(crate) fn is_full(&self) -> bool {
        let share = if self.is_crowded() { SHARE_BYTES } else { OWN_BYTES };
        self.account.taken(AnswerBytes) >= share
    }

    #[cfg(test)]
    pub(crate) fn holds(&self) -> usize {
        self.account.taken(AnswerBytes)
    }

    /// Counts bytes that are in memory for this caller.
    pub fn hold(&self, bytes: usize) -> Holding {
        self.account.take(AnswerBytes, bytes)
    }

    /// Counts a response as unread until the returned guard is dropped.
    fn lie(self: &Arc<Self>, bytes: usize) -> HeldResponse {
        let mut answers = self.answers.lock();
        if answers.count == 0 {
            answers.taken = Instant::now();
        }
        answers.count += 1;
        drop(answers);
        HeldResponse { unread: Arc::clone(self), _bytes: self.hold(bytes) }
    }

    /// Wraps the body of a response, which counts as unread until the caller has read all of it.
    pub fn count_until_read(
        self: &Arc<Self>,
        mut body: Body,
        page: Option<OwnedSemaphorePermit>,
    ) -> Body {
        // Most bodies are ready, and report their size only when polled.
        let mut first = None;
        let mut cx = Context::from_waker(Waker::noop());
        if let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(&mut cx) {
            first = Some(frame);
        }
        let lying = first.as_ref().map(|first| self.lie(bytes_of(first.as_ref())));
        let unread = Arc::clone(self);
        Body::new(CountedBody { body, first, rest: Bytes::new(), unread, lying, _page: page })
    }

    /// Returns whether the caller is idle, reading or stalled.
    pub(crate) fn taking(&self) -> ReadingSpeed {
        let answers = self.answers.lock();
        let is_in_the_way = self.is_crowded() && self.is_full();
        let patience = if is_in_the_way { CROWDED_TAKE_TIME } else { TAKE_TIME };
        match answers.count {
            0 => ReadingSpeed::Nothing,
            _ if answers.taken.elapsed() < patience => ReadingSpeed::Slowly,
            _ => ReadingSpeed::Ignored,
        }
    }
}

type Framed = Result<Frame<Bytes>, Status>;

fn bytes_of(frame: Option<&Framed>) -> usize {
    frame.and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len)
}

async fn room_in(pages: &Arc<Semaphore>, until: Instant) -> Option<OwnedSemaphorePermit> {
    timeout_at(until, Arc::clone(pages).acquire_owned()).await.ok()?.ok()
}

struct CountedBody {
    body: Body,
    /// The first frame, if it was polled before the caller asked for it.
    first: Option<Option<Framed>>,
    /// The rest of the frame that is being sent.
    rest: Bytes,
    unread: Arc<Unread>,
    /// Counts the current frame as unread. `None` while the next frame is pending.
    lying: Option<HeldResponse>,
    _page: Option<OwnedSemaphorePermit>,
}

impl CountedBody {
    fn next_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Framed>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(first);
        }
        self.lying = None;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.lying = Some(self.unread.lie(bytes_of(frame.as_ref())));
        Poll::Ready(frame)
    }
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    /// The transport polls when the caller can receive something.
    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Framed>> {
        self.unread.answers.lock().taken = Instant::now();
        while self.rest.is_empty() {
            match ready!(self.next_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
        let piece = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.first {
            Some(first) => first.is_none(),
            None => self.rest.is_empty() && self.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let first = self.first.as_ref().map_or(0, |first| bytes_of(first.as_ref()));
        let hint = self.body.size_hint();
        let rest = (self.rest.len() + first) as u64;
        let mut whole = SizeHint::new();
        whole.set_lower(hint.lower() + rest);
        if let Some(upper) = hint.upper() {
            whole.set_upper(upper + rest);
        }
        whole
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
    fn every_stream_of_the_api_is_known() {
        let methods = API.services().flat_map(|it| it.methods().collect::<Vec<_>>());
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
    async fn a_large_answer_is_in_the_way_when_all_together_take_too_much_memory() {
        let unread = Unread::new(Arc::default(), 4 * SHARE_BYTES);
        let _held = unread.hold(2 * SHARE_BYTES);
        assert!(unread.takes(8 * SHARE_BYTES));
        assert!(timeout_at(Instant::now() + TAKE_TIME, unread.in_the_way()).await.is_err());
        let _more = unread.hold(2 * SHARE_BYTES);
        assert!(unread.takes(SHARE_BYTES - 1) && !unread.takes(SHARE_BYTES));
        assert!(timeout_at(Instant::now() + TAKE_TIME, unread.in_the_way()).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_is_taken_slowly_is_not_ignored_and_one_that_is_left_is() {
        let unread = Unread::unbounded();
        assert_eq!(unread.taking(), ReadingSpeed::Nothing);
        let bytes = Bytes::from(vec![7; 2 * PIECE_BYTES + 1]);
        let mut body = unread.count_until_read(Body::new(axum::body::Body::from(bytes)), None);
        assert_eq!(body.size_hint().exact(), Some(2 * PIECE_BYTES as u64 + 1));
        for piece in [PIECE_BYTES, PIECE_BYTES, 1] {
            tokio::time::advance(TAKE_TIME - Duration::from_secs(1)).await;
            assert_eq!(unread.taking(), ReadingSpeed::Slowly);
            assert_eq!(next(&mut body).await.expect("a piece").len(), piece);
        }
        tokio::time::advance(TAKE_TIME).await;
        assert_eq!(unread.taking(), ReadingSpeed::Ignored, "the end was not taken");
        let mut other = unread.count_until_read(Body::new(axum::body::Body::from("another")), None);
        assert!(next(&mut other).await.is_some());
        assert_eq!(unread.taking(), ReadingSpeed::Slowly, "others are taken meanwhile");
        tokio::time::advance(TAKE_TIME).await;
        drop((body, other));
        assert_eq!(unread.taking(), ReadingSpeed::Nothing);
        assert_eq!(unread.holds(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn when_all_hold_too_much_who_holds_most_is_cut_off_soon_and_others_are_served() {
        let soon = || Instant::now() + Duration::from_millis(100);
        let all = Arc::default();
        let unread = || Unread::new(Account::of_caller(&all), 3 * SHARE_BYTES);
        let greedy = unread();
        let modest = unread();
        let lay = |shares: usize| {
            let bytes = Bytes::from(vec![7; shares * SHARE_BYTES]);
            greedy.count_until_read(Body::new(axum::body::Body::from(bytes)), None)
        };
        let first = lay(2);
        assert!(greedy.room(soon()).await, "there is room for more");
        let second = lay(1);
        assert!(!greedy.room(soon()).await, "it takes nothing");
        let small = modest.count_until_read(Body::new(axum::body::Body::from("small")), None);
        assert!(modest.room(soon()).await, "another one is served");
        tokio::time::advance(CROWDED_TAKE_TIME).await;
        assert_eq!(greedy.taking(), ReadingSpeed::Ignored);
        assert_eq!(modest.taking(), ReadingSpeed::Slowly, "it is in nobody's way");
        drop((first, second, small));
        assert!(greedy.room(soon()).await);
        let held = modest.hold(OWN_BYTES);
        assert!(!modest.room(soon()).await, "however much room others leave");
        drop(held);
        assert_eq!(all.taken(AnswerBytes), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_more_is_read_when_one_was_taken() {
        let unread = Unread::unbounded();
        let soon = || Instant::now() + Duration::from_secs(1);
        let mut pages = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = unread.page(soon()).await;
            assert!(page.is_some());
            let body = Body::new(axum::body::Body::from("a page"));
            pages.push(unread.count_until_read(body, page));
        }
        assert!(unread.page(soon()).await.is_none());
        pages.pop();
        assert!(unread.page(soon()).await.is_some());
    }
}
