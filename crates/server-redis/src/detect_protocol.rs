//! Distinguishes connections of the Redis protocol from all others by their first byte.

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use jeton_server_base::access::Caller;
use jeton_server_base::connections::accept::Connection;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tonic::transport::server::Connected as _;

use crate::connection::Session;
use crate::server::RedisServer;

/// Connections that wait for the server of gRPC and HTTP to take them.
const WAITING_MAX: usize = 64;

/// Serves the connections that speak Redis, and passes on the others. Each connection has a task
/// until then, so that TLS handshakes run side by side.
pub fn detect_protocol(
    incoming: impl Stream<Item = io::Result<Connection>> + Send + 'static,
    server: Arc<RedisServer>,
) -> impl Stream<Item = io::Result<Connection>> + Send {
    let (sender, others) = mpsc::channel(WAITING_MAX);
    let state = (Box::pin(incoming), others, sender, server);
    futures::stream::unfold(state, |(mut incoming, mut others, sender, server)| async move {
        loop {
            tokio::select! {
                Some(other) = others.recv() => {
                    return Some((Ok(other), (incoming, others, sender, server)));
                }
                Some(Ok(connection)) = incoming.next() => {
                    tokio::spawn(open(connection, Arc::clone(&server), sender.clone()));
                }
                else => return None,
            }
        }
    })
}

async fn open(
    mut connection: Connection,
    server: Arc<RedisServer>,
    others: mpsc::Sender<Connection>,
) {
    let (mut closing, slot) = (server.closing.clone(), connection.connect_info());
    let first = async {
        connection.opened().await?;
        // A certificate identifies a caller that has no request yet.
        server.access.recognize(&Caller::with_key(b"", &slot.remote));
        connection.read_u8().await
    };
    let first = tokio::select! {
        _ = closing.wait_for(|closing| *closing) => return,
        first = first => first,
    };
    match first {
        Ok(b'*') => tokio::select! {
            biased;
            () = Box::pin(Session::new(server, &connection).run(connection, closing)) => {}
            // A session that waits, as after a wrong password, doesn't look at its connection.
            () = slot.probation().closed() => {}
        },
        Ok(first) => {
            connection.put_back(first);
            // If the server has ended, the connection is closed.
            let _ = others.send(connection).await;
        }
        // The caller has gone, or sent nothing for too long.
        Err(_) => {}
    }
}
