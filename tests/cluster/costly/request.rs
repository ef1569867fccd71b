//! Requests that are encoded once and sent many times, so that the load generator uses little CPU.

use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use prost_reflect::MethodDescriptor;

/// A placeholder for ids, which is replaced by a unique string each time a request is sent.
pub const UNIQUE_TEXT: &str = "FRESHFRESHFRESHA";
/// A placeholder for a 16-byte id in base64. It is replaced by a unique id each time a request is
/// sent.
pub const UNIQUE_ID: &str = "FRESHFRESHFRESHAAAAAAA==";
/// The base64-decoded bytes of [`UNIQUE_TEXT`].
const UNIQUE_BYTES: &[u8; 12] = b"\x15\x11\x12\x1c\x54\x44\x48\x71\x51\x11\x21\xc0";

/// The limits of a transaction of the Redis protocol.
const TRANSACTION_COMMANDS_MAX: usize = 10_000;
const TRANSACTION_BYTES_MAX: usize = 496 * 1024;

/// An encoded request with placeholders, which are replaced by unique values each time the request
/// is sent.
#[derive(Clone, Default)]
pub struct RequestTemplate {
    pub bytes: Bytes,
    placeholders: Vec<usize>,
}

impl RequestTemplate {
    /// Creates a template without placeholders.
    pub fn fixed(bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), placeholders: Vec::new() }
    }

    pub fn new(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let offsets = |placeholder| memchr::memmem::find_iter(&bytes, placeholder);
        let placeholders = offsets(UNIQUE_TEXT.as_bytes()).chain(offsets(UNIQUE_BYTES)).collect();
        Self { bytes, placeholders }
    }

    pub fn join<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut bytes = Vec::new();
        let mut placeholders = Vec::new();
        for part in parts {
            placeholders.extend(part.placeholders.iter().map(|offset| bytes.len() + offset));
            bytes.extend_from_slice(&part.bytes);
        }
        Self { bytes: bytes.into(), placeholders }
    }

    /// Returns the bytes to send, with a unique value for each placeholder.
    pub fn fill(&self) -> Bytes {
        static COUNTER: AtomicU64 = AtomicU64::new(0);
        if self.placeholders.is_empty() {
            return self.bytes.clone();
        }

        let mut bytes = self.bytes.to_vec();
        for offset in &self.placeholders {
            // Multiplying by an odd constant scatters the values across the nodes' indexes without
            // collisions.
            let value = COUNTER.fetch_add(1, Relaxed).wrapping_mul(0x9e37_79b9_7f4b) % (1 << 48);
            write!(&mut bytes[*offset..], "{value:012x}").expect("12 digits fit a placeholder");
        }
        bytes.into()
    }
}

/// Determines how a request is sent and how its response is read.
#[derive(Clone)]
pub enum Protocol {
    /// Redis commands, each of which gets a reply.
    Redis,
    /// Redis commands whose client reads no replies, and disconnects after this delay.
    RedisUnread(Duration),
    Grpc(MethodDescriptor),
    /// An HTTP/1.1 request. If an API method is given, the response body is parsed as that method's
    /// JSON response.
    Http(Option<MethodDescriptor>),
}

#[derive(Clone)]
pub struct Request {
    pub protocol: Protocol,
    pub template: RequestTemplate,
    /// The number of commands or operations in the request.
    pub operations: usize,
}

impl Request {
    /// Builds an HTTP request. `line` is the method and the path, and each header ends with CRLF.
    pub fn http(line: &str, headers: &str, body: &RequestTemplate) -> Self {
        let length = body.bytes.len();
        let head = format!(
            "{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n{headers}\r\n"
        );
        let template = RequestTemplate::join([&RequestTemplate::fixed(head), body]);
        Self { protocol: Protocol::Http(None), template, operations: 1 }
    }
}

/// Commands of the Redis protocol that are sent together.
#[derive(Clone, Default)]
pub struct Commands {
    bytes: Vec<u8>,
    count: usize,
    /// The size of the commands in bytes, as it counts towards the size limit of a transaction. It
    /// includes an overhead of 8 bytes per argument.
    size: usize,
}

impl Commands {
    /// Encodes one command from its arguments.
    pub fn new<W: AsRef<str>>(args: impl IntoIterator<Item = W>) -> Self {
        let mut bytes = Vec::new();
        let mut count = 0;
        let mut size = 0;
        for arg in args {
            let arg = arg.as_ref();
            write!(bytes, "${}\r\n{arg}\r\n", arg.len()).expect("writing to a Vec can't fail");
            (count, size) = (count + 1, size + arg.len() + 8);
        }

        Self { bytes: [format!("*{count}\r\n").into_bytes(), bytes].concat(), count: 1, size }
    }

    /// Encodes one command from space-separated arguments.
    pub fn line(line: impl AsRef<str>) -> Self {
        Self::new(line.as_ref().split(' '))
    }

    /// Repeats the commands `count` times, replacing each `#####` with a five-digit counter.
    pub fn numbered(&self, count: usize) -> Self {
        let offsets: Vec<_> = memchr::memmem::find_iter(&self.bytes, "#####").collect();
        let mut repeated_commands = self.times(count);
        for (number, bytes) in repeated_commands.bytes.chunks_mut(self.bytes.len()).enumerate() {
            for offset in &offsets {
                write!(&mut bytes[*offset..], "{number:05}").expect("the counter fits `#####`");
            }
        }
        repeated_commands
    }

    /// Replaces each `%%` in the commands with the first two characters of `letters`.
    pub fn with_key_prefix(&self, letters: &str) -> Self {
        let bytes = String::from_utf8_lossy(&self.bytes).replace("%%", &letters[..2]).into_bytes();
        Self { bytes, ..*self }
    }

    pub fn times(&self, count: usize) -> Self {
        Self { bytes: self.bytes.repeat(count), count: self.count * count, size: self.size * count }
    }

    pub fn then(mut self, next: &Self) -> Self {
        self.bytes.extend_from_slice(&next.bytes);
        self.count += next.count;
        self.size += next.size;
        self
    }

    /// Returns how many repetitions of the commands fit into a transaction that also contains one
    /// short command.
    pub fn times_max(&self) -> usize {
        ((TRANSACTION_COMMANDS_MAX - 1) / self.count).min((TRANSACTION_BYTES_MAX - 32) / self.size)
    }

    pub fn transaction(&self) -> Self {
        Self::line("MULTI").then(self).then(&Self::line("EXEC"))
    }

    pub fn request(self) -> Request {
        let template = RequestTemplate::fixed(self.bytes);
        Request { protocol: Protocol::Redis, template, operations: self.count }
    }

    /// Builds a request whose client reads no replies, and disconnects after `disconnect_after`.
    pub fn unread(self, disconnect_after: Duration) -> Request {
        Request { protocol: Protocol::RedisUnread(disconnect_after), ..self.request() }
    }
}
