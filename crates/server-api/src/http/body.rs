//! Reads request bodies, and limits their type, size and time.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use futures::StreamExt as _;
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

/// Why a body could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyError {
    /// The body is larger than allowed.
    TooLarge,
    /// The body did not arrive in time, or was incomplete.
    Incomplete,
}

/// Timeout for reading a body, even if the caller's deadline is later.
const BODY_TIME_MAX: Duration = Duration::from_secs(10);

/// Whether the body has this content type. Parameters such as `; charset=utf-8` don't matter.
pub fn is_of_type(headers: &HeaderMap, want: &str) -> bool {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = text.and_then(|text| text.split(';').next());
    essence.is_some_and(|essence| essence.trim().eq_ignore_ascii_case(want))
}

/// Reads a body of at most `max` bytes. Its memory is erased when it is dropped.
pub async fn read(
    body: Body,
    max: usize,
    deadline: Instant,
) -> Result<Zeroizing<Vec<u8>>, BodyError> {
    let mut body = Arriving::new(body, max, deadline);
    body.read_beyond(max).await?;
    Ok(body.bytes)
}

/// Reads a request body incrementally.
pub(crate) struct Arriving {
    frames: BodyDataStream,
    max: usize,
    until: Instant,
    /// The bytes received so far. They are zeroized on drop.
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

impl Arriving {
    /// Creates a reader that accepts at most `max` bytes.
    pub(crate) fn new(body: Body, max: usize, deadline: Instant) -> Self {
        let until = deadline.min(Instant::now() + BODY_TIME_MAX);
        Self { frames: body.into_data_stream(), max, until, bytes: Zeroizing::default() }
    }

    /// Reads until more than `bytes` bytes are buffered. Returns `false` if the body ends first.
    pub(crate) async fn read_beyond(&mut self, bytes: usize) -> Result<bool, BodyError> {
        while self.bytes.len() <= bytes {
            match timeout_at(self.until, self.frames.next()).await {
                Ok(Some(Ok(frame))) => self.append(&frame)?,
                Ok(None) => return Ok(false),
                Ok(Some(Err(_))) | Err(_) => return Err(BodyError::Incomplete),
            }
        }
        Ok(true)
    }

    /// Moves the data to a larger buffer. Reallocating would leave copies in freed memory.
    pub(crate) fn grow(&mut self, capacity: usize) {
        let mut larger = Zeroizing::new(Vec::with_capacity(capacity));
        larger.extend_from_slice(&self.bytes);
        self.bytes = larger;
    }

    fn append(&mut self, frame: &[u8]) -> Result<(), BodyError> {
        let len = self.bytes.len() + frame.len();
        if len > self.max {
            return Err(BodyError::TooLarge);
        }
        if len > self.bytes.capacity() {
            self.grow((2 * len).max(512).min(self.max));
        }
        self.bytes.extend_from_slice(frame);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn frames(frames: Vec<&'static [u8]>) -> Body {
        Body::from_stream(futures::stream::iter(frames.into_iter().map(Ok::<_, Infallible>)))
    }

    #[tokio::test]
    async fn a_body_of_the_largest_size_is_read_and_one_byte_more_is_not() {
        let soon = Instant::now() + Duration::from_secs(5);
        let read_whole = |max| read(frames(vec![b"abc", b"", b"def"]), max, soon);
        assert_eq!(read_whole(6).await.expect("it fits").as_slice(), b"abcdef");
        assert_eq!(read_whole(5).await, Err(BodyError::TooLarge));
        assert_eq!(read_whole(0).await, Err(BodyError::TooLarge));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_never_ends_is_given_up() {
        let endless = Body::from_stream(futures::stream::pending::<Result<&[u8], Infallible>>());
        let late = Instant::now() + Duration::from_secs(3_600);
        let began = Instant::now();
        assert_eq!(read(endless, 10, late).await, Err(BodyError::Incomplete));
        assert!(began.elapsed() <= BODY_TIME_MAX + Duration::from_millis(10));
    }

    #[test]
    fn a_type_is_compared_without_its_parameters() {
        let is_json = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, text.parse().expect("a header value"));
            is_of_type(&headers, "application/json")
        };
        assert!(is_json("application/json"));
        assert!(is_json("Application/JSON ; charset=utf-8"));
        assert!(!is_json("text/plain") && !is_json("application/jsonp") && !is_json(""));
        assert!(!is_of_type(&HeaderMap::new(), "application/json"));
    }
}
