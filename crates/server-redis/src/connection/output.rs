//! Encodes and sends the replies of one connection.

use std::io;
use std::sync::Arc;

use jeton_core::command::RedisError;
use jeton_core::reply::RedisReply;
use jeton_server_base::connections::accept::Connection;
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_wire::resp::RespVersion;
use tokio::io::AsyncWriteExt as _;
use tracing::info;

/// The buffer is flushed once it reaches this size.
const FLUSH_THRESHOLD_BYTES: usize = 64 * 1024;

/// Buffers replies to the client.
pub(crate) struct ReplyBuffer {
    pub(super) connection: Connection,
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) bytes: Vec<u8>,
}

impl ReplyBuffer {
    /// Writes the buffer to the socket. Until that completes, its bytes count towards the node's
    /// limit on output that clients have yet to read. Fails with `TimedOut` if the node evicts this
    /// connection to stay within that limit.
    pub(super) async fn send(&mut self) -> io::Result<()> {
        let _reservation = self.slot.unread.hold(self.bytes.len());
        let mut unsent_bytes = &self.bytes[..];
        while !unsent_bytes.is_empty() {
            let sent = tokio::select! {
                biased;
                sent = self.connection.write(unsent_bytes) => sent?,
                () = self.slot.unread.wait_for_eviction() => {
                    info!("a connection was closed because the client does not read its answers");
                    return Err(io::ErrorKind::TimedOut.into());
                }
            };
            if sent == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            unsent_bytes = &unsent_bytes[sent..];
        }

        self.connection.flush().await?;
        self.bytes.clear();
        self.bytes.shrink_to(FLUSH_THRESHOLD_BYTES);
        Ok(())
    }

    /// Encodes a reply, and flushes if the buffer is full. Drops `reply` before flushing, so that a
    /// slow client doesn't keep two copies in memory.
    pub(super) async fn write_reply(
        &mut self,
        version: RespVersion,
        reply: RedisReply,
    ) -> io::Result<()> {
        if self.slot.unread.can_buffer(reply.estimated_size()) {
            version.write(&reply, &mut self.bytes);
        } else {
            let message = "ERR the command was executed, but its answer is too large now, since \
                         other clients don't read theirs: ask for less at once, or use another \
                         node";
            version.write(&RedisError::new(message).into(), &mut self.bytes);
        }

        drop(reply);
        if self.bytes.len() >= FLUSH_THRESHOLD_BYTES { self.send().await } else { Ok(()) }
    }

    /// Encodes a push message for a subscriber, and flushes if the buffer is full.
    pub(super) async fn push(
        &mut self,
        version: RespVersion,
        parts: &[RedisReply],
    ) -> io::Result<()> {
        version.push(parts, &mut self.bytes);
        if self.bytes.len() >= FLUSH_THRESHOLD_BYTES { self.send().await } else { Ok(()) }
    }
}
