//! Distinguishes connections of the Redis protocol from all others by their first byte.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{Stream, StreamExt as _};
use jeton_core::command::RedisError;
use jeton_server_base::access::Caller;
use jeton_server_base::connections::accept::Connection;
use jeton_server_base::connections::limit::ConnectionSlot;
use jeton_wire::resp::Request;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tonic::transport::server::Connected;

use crate::connection::Session;
use crate::server::RedisServer;

/// Connections that wait for the server of gRPC and HTTP to take them.
const WAITING_MAX: usize = 64;

/// A connection of gRPC or HTTP, whose first byte was already read.
pub struct HttpConnection {
    first: Option<u8>,
    connection: Connection,
}

/// Serves the connections that speak Redis, and passes on the others. Each connection has a task
/// until then, so that TLS handshakes run side by side.
pub fn detect_protocol(
    incoming: impl Stream<Item = io::Result<Connection>> + Send + 'static,
    server: Arc<RedisServer>,
) -> impl Stream<Item = io::Result<HttpConnection>> + Send {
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
    others: mpsc::Sender<HttpConnection>,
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
        // If the server has ended, the connection is closed.
        Ok(first) => drop(others.send(HttpConnection { first: Some(first), connection }).await),
        // The caller has gone, or sent nothing for too long.
        Err(_) => {}
    }
}

impl Session {
    /// Lets complete requests pass if the connection is within the limit, and otherwise replaces
    /// them by an error that ends it.
    pub(super) fn check_connection_limit(
        &self,
        requests: &mut Vec<Request>,
        error: &mut Option<RedisError>,
    ) {
        if !self.server.access.is_on() && !requests.is_empty() {
            self.slot.remote.identify();
        }
        if !self.slot.is_within_limit() {
            requests.clear();
            *error = Some(RedisError::new("ERR max number of clients reached: use another node"));
        }
    }
}

impl Connected for HttpConnection {
    type ConnectInfo = Arc<ConnectionSlot>;

    fn connect_info(&self) -> Arc<ConnectionSlot> {
        self.connection.connect_info()
    }
}

impl AsyncRead for HttpConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.first.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.connection).poll_read(cx, buf)
    }
}

impl AsyncWrite for HttpConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}
