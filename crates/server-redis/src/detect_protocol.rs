//! Distinguishes connections of the Redis protocol from all others by their first bytes.
//!
//! Client libraries begin a request with `*`. People and load balancers send an inline command,
//! which is a line of text. A web page can't make a browser send either form, because the first
//! line of an HTTP request always has a path and an HTTP version.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt as _};
use jeton_core::command::RedisCommandSpec;
use jeton_server_base::access::Caller;
use jeton_server_base::connections::accept::Connection;
use jeton_wire::resp::INLINE_BYTES_MAX;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tonic::transport::server::Connected as _;

use crate::command_table::{is_redis_command, to_lowercase};
use crate::connection::RedisConnectionState;
use crate::server::RedisServer;

/// Maximum connections queued for the gRPC and HTTP server.
const HANDOFF_QUEUE_MAX: usize = 64;

/// Upper bound for the length of a command name.
const NAME_BYTES_MAX: usize = 32;

/// Serves Redis connections, and returns a stream of all other connections. Detection runs in one
/// task per connection, so that TLS handshakes are concurrent.
pub fn detect_protocol(
    incoming: impl Stream<Item = io::Result<Connection>> + Send + 'static,
    server: Arc<RedisServer>,
) -> impl Stream<Item = io::Result<Connection>> + Send {
    let (sender, non_redis) = mpsc::channel(HANDOFF_QUEUE_MAX);
    let state = (Box::pin(incoming), non_redis, sender, server);
    futures::stream::unfold(state, |(mut incoming, mut non_redis, sender, server)| async move {
        loop {
            tokio::select! {
                Some(other) = non_redis.recv() => {
                    return Some((Ok(other), (incoming, non_redis, sender, server)));
                }
                Some(Ok(connection)) = incoming.next() => {
                    spawn_detection(connection, Arc::clone(&server), sender.clone());
                }
                else => return None,
            }
        }
    })
}

/// Spawns the task for a new connection. This is a separate, non-generic function, so that the
/// Redis protocol is compiled in this crate instead of the calling crate.
fn spawn_detection(
    connection: Connection,
    server: Arc<RedisServer>,
    handoff: mpsc::Sender<Connection>,
) {
    tokio::spawn(detect_and_serve(connection, server, handoff));
}

async fn detect_and_serve(
    mut connection: Connection,
    server: Arc<RedisServer>,
    handoff: mpsc::Sender<Connection>,
) {
    let mut closing = server.closing.clone();
    let slot = connection.connect_info();

    let detection = async {
        connection.wait_for_handshake().await?;
        // A client certificate identifies the caller even before its first request.
        server.access.recognize(&Caller::with_key(b"", &slot.remote));

        // A connection is on probation, and may be timed out, until its client is identified.
        // Without access control, don't time out a connection that has sent nothing yet. A Redis
        // client then needs no `AUTH`, so a connection in its pool may stay silent for a long time.
        slot.probation().set_idle(!server.access.is_enabled());
        let first_byte = connection.read_u8().await?;
        slot.probation().set_idle(false);

        let (start, is_redis) = read_start(&mut connection, first_byte).await?;
        connection.put_back(start);
        io::Result::Ok(is_redis)
    };

    let is_redis = tokio::select! {
        _ = closing.wait_for(|closing| *closing) => return,
        result = detection => result,
    };

    match is_redis {
        Ok(true) => tokio::select! {
            biased;
            () = Box::pin(
                RedisConnectionState::new(server, &connection).run(connection, closing)
            ) => {}
            // The node may decide to close a connection whose client has not logged in. Wait for
            // that here, because `run` doesn't notice it while sleeping, such as after a wrong
            // password.
            () = slot.probation().closed() => {}
        },
        Ok(false) => {
            // Sending fails only if the gRPC and HTTP server has stopped. That closes the
            // connection.
            let _ = handoff.send(connection).await;
        }
        // The caller has disconnected, or has timed out without sending anything.
        Err(_) => {}
    }
}

/// Reads until the protocol is known. Returns the bytes read, and whether the protocol is Redis.
async fn read_start(connection: &mut Connection, first: u8) -> io::Result<(Bytes, bool)> {
    let mut initial_bytes = BytesMut::from(&[first][..]);
    loop {
        if let Some(is_redis) = is_redis(&initial_bytes) {
            return Ok((initial_bytes.freeze(), is_redis));
        }
        if connection.read_buf(&mut initial_bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Returns whether `start` begins a Redis request, or `None` if more bytes are needed.
fn is_redis(start: &[u8]) -> Option<bool> {
    // Skip leading whitespace: a person may press Enter first, and a piped file may begin with
    // empty lines.
    let leading_whitespace =
        start.iter().take(NAME_BYTES_MAX).take_while(|byte| byte.is_ascii_whitespace());
    let start = &start[leading_whitespace.count()..];

    let is_in_name = |byte: &&u8| byte.is_ascii_alphabetic() || b"._".contains(byte);
    let name_bytes = start.iter().take(NAME_BYTES_MAX).take_while(is_in_name).count();
    let name = to_lowercase(&start[..name_bytes]);
    let bytes_after_name = &start[name_bytes..];

    // An inline command is a known command name followed by whitespace, but not by an HTTP path.
    // Anything else is Redis only if it begins with `*`.
    let is_command = RedisCommandSpec::find(&name).is_some() || is_redis_command(&name);
    let next_byte = bytes_after_name.first()?;
    let has_http_path = bytes_after_name.starts_with(b" /");
    let may_be_inline_command = is_command && next_byte.is_ascii_whitespace() && !has_http_path;
    if !may_be_inline_command {
        return Some(start[0] == b'*');
    }

    // `GET` begins both a Redis command and an HTTP request, so look for an HTTP version.
    match memchr::memchr(b'\n', bytes_after_name) {
        Some(end) => Some(memchr::memmem::find(&bytes_after_name[..end], b" HTTP/").is_none()),
        None if start.len() >= INLINE_BYTES_MAX => Some(false),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_is_detected_from_partial_input() {
        let long_http_request =
            format!("GET http://a/{} HTTP/1.1\r\n", "a".repeat(INLINE_BYTES_MAX));
        let http_requests = [
            "GET / ",
            "SET http://a/ HTTP/1.1\n",
            "POST a\n",
            "PRI * ",
            "\r\nGET / ",
            &long_http_request,
        ];
        let redis_requests = ["*1", "PING\r\n", "\r\nget a\n", "SET a \"b c\"\n", "XADD a\n"];

        for (line, expected) in http_requests
            .map(|line| (line, false))
            .iter()
            .chain(&redis_requests.map(|line| (line, true)))
        {
            let detected_as_redis =
                (1..=line.len()).find_map(|len| is_redis(&line.as_bytes()[..len]));
            assert_eq!(detected_as_redis, Some(*expected), "{line:.40}");
        }
    }
}
