//! Encodes and sends the answers of one connection.

use std::io;
use std::sync::Arc;

use jeton_core::command::RedisError;
use jeton_core::reply::RedisAnswer;
use jeton_server_base::connections::accept::Connection;
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_wire::resp::Version;
use tokio::io::AsyncWriteExt as _;
use tracing::info;

/// Bytes of answers that are sent at once.
const SEND_BYTES: usize = 64 * 1024;

/// Answers on their way to the client.
pub(crate) struct Output {
    pub(super) connection: Connection,
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) bytes: Vec<u8>,
}

impl Output {
    /// Sends what is ready. The bytes count towards what clients have not read.
    pub(super) async fn send(&mut self) -> io::Result<()> {
        let _held = self.slot.unread.hold(self.bytes.len());
        let mut rest = &self.bytes[..];
        while !rest.is_empty() {
            let sent = tokio::select! {
                biased;
                sent = self.connection.write(rest) => sent?,
                () = self.slot.unread.in_the_way() => {
                    info!("a connection was closed because the client does not read its answers");
                    return Err(io::ErrorKind::TimedOut.into());
                }
            };
            if sent == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            rest = &rest[sent..];
        }
        self.connection.flush().await?;
        self.bytes.clear();
        self.bytes.shrink_to(SEND_BYTES);
        Ok(())
    }

    /// Writes an answer, and sends what is ready if it is much. Only its encoded form stays in
    /// memory until then.
    pub(super) async fn put(&mut self, version: Version, answer: RedisAnswer) -> io::Result<()> {
        if self.slot.unread.takes(answer.bytes()) {
            version.write(&answer, &mut self.bytes);
        } else {
            let words = "ERR the command was executed, but its answer is too large now, since \
                         other clients don't read theirs: ask for less at once, or use another \
                         node";
            version.write(&RedisError::new(words).into(), &mut self.bytes);
        }
        drop(answer);
        if self.bytes.len() >= SEND_BYTES { self.send().await } else { Ok(()) }
    }

    /// The same for a message to a subscriber.
    pub(super) async fn push(&mut self, version: Version, parts: &[RedisAnswer]) -> io::Result<()> {
        version.push(parts, &mut self.bytes);
        if self.bytes.len() >= SEND_BYTES { self.send().await } else { Ok(()) }
    }
}
