//! Reads request bodies with a size limit and a timeout, and checks their content type.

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
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The smallest buffer that is allocated, unless the size limit is lower.
const BUFFER_BYTES_MIN: usize = 512;

/// Whether the body has this content type. Parameters such as `; charset=utf-8` don't matter.
pub fn has_content_type(headers: &HeaderMap, expected: &str) -> bool {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = text.and_then(|text| text.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(expected))
}

/// Reads a whole body of at most `max` bytes. The returned buffer is zeroized on drop.
pub async fn read(
    body: Body,
    max: usize,
    deadline: Instant,
) -> Result<Zeroizing<Vec<u8>>, BodyError> {
    let mut body = BodyReader::new(body, max, deadline);
    // More than `max` bytes are an error, so this either reads to the end or fails.
    body.read_beyond(max).await?;
    Ok(body.bytes)
}

/// Reads a request body incrementally.
pub(crate) struct BodyReader {
    frames: BodyDataStream,
    max: usize,
    read_deadline: Instant,
    /// The bytes received so far. They are zeroized on drop.
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

impl BodyReader {
    /// Creates a reader that accepts at most `max` bytes.
    pub(crate) fn new(body: Body, max: usize, deadline: Instant) -> Self {
        let read_deadline = deadline.min(Instant::now() + BODY_READ_TIMEOUT);
        Self { frames: body.into_data_stream(), max, read_deadline, bytes: Zeroizing::default() }
    }

    /// Reads until more than `threshold` bytes are buffered. Returns `false` if the body ends
    /// first.
    pub(crate) async fn read_beyond(&mut self, threshold: usize) -> Result<bool, BodyError> {
        while self.bytes.len() <= threshold {
            match timeout_at(self.read_deadline, self.frames.next()).await {
                Ok(Some(Ok(frame))) => self.append(&frame)?,
                Ok(None) => return Ok(false),
                Ok(Some(Err(_))) | Err(_) => return Err(BodyError::Incomplete),
            }
        }
        Ok(true)
    }

    /// Copies the data to a larger buffer, and zeroizes the old one. Letting the `Vec` reallocate
    /// would leave secrets in freed memory.
    pub(crate) fn grow(&mut self, capacity: usize) {
        let mut larger_buffer = Zeroizing::new(Vec::with_capacity(capacity));
        larger_buffer.extend_from_slice(&self.bytes);
        self.bytes = larger_buffer;
    }

    fn append(&mut self, frame: &[u8]) -> Result<(), BodyError> {
        let len = self.bytes.len() + frame.len();
        if len > self.max {
            return Err(BodyError::TooLarge);
        }
        if len > self.bytes.capacity() {
            self.grow((2 * len).max(BUFFER_BYTES_MIN).min(self.max));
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
    async fn body_of_exactly_the_maximum_size_is_accepted() {
        let deadline = Instant::now() + Duration::from_secs(5);
        let read_whole = |max| read(frames(vec![b"abc", b"", b"def"]), max, deadline);
        assert_eq!(read_whole(6).await.expect("the body fits").as_slice(), b"abcdef");
        assert_eq!(read_whole(5).await, Err(BodyError::TooLarge));
        assert_eq!(read_whole(0).await, Err(BodyError::TooLarge));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let stalled_body =
            Body::from_stream(futures::stream::pending::<Result<&[u8], Infallible>>());
        let deadline = Instant::now() + Duration::from_secs(3_600);
        let started_at = Instant::now();
        assert_eq!(read(stalled_body, 10, deadline).await, Err(BodyError::Incomplete));
        assert!(started_at.elapsed() <= BODY_READ_TIMEOUT + Duration::from_millis(10));
    }

    #[test]
    fn content_type_parameters_are_ignored() {
        let is_json = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, text.parse().expect("a header value"));
            has_content_type(&headers, "application/json")
        };
        assert!(is_json("application/json"));
        assert!(is_json("Application/JSON ; charset=utf-8"));
        assert!(!is_json("text/plain") && !is_json("application/jsonp") && !is_json(""));
        assert!(!has_content_type(&HeaderMap::new(), "application/json"));
    }
}
