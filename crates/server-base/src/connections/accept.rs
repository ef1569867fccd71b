//! Accepts client connections. [`ConnectionLimit`] decides what may be called on them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt as _};
use jeton_tls::{IncomingConnection, Probation, TlsPort};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::Sleep;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tracing::{debug, info, warn};

use crate::connections::limit::{ConnectionLimit, ConnectionSlot, RemoteEndpoint, network};
use crate::connections::proxies::{self, TrustedProxies};
use crate::resources::accounts::{Resource, UsageGuard};
use crate::resources::unread_responses::{READ_STALL_TIMEOUT, ReaderState, STALL_CHECK_INTERVAL};

/// The listen backlog: how many connections the kernel queues until they are accepted. When the
/// queue is full, the kernel drops new SYN packets, which clients resend after a second.
const BACKLOG: u32 = 4_096;
/// Backoff after a failed accept (mostly for lack of file descriptors), so that the loop doesn't
/// spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Binds a socket, but doesn't listen yet. Until the node is able to serve, connection attempts are
/// thus refused at once instead of waiting in the backlog.
pub fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    // Enable TCP keepalive on the listening socket, from which accepted connections inherit it.
    // Some protocols have no other way to detect a dead client.
    socket.set_keepalive(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Starts listening on a socket that [`bind`] has returned.
pub fn listen(socket: TcpSocket) -> io::Result<TcpListener> {
    socket.listen(BACKLOG)
}

/// A listening client port, with its connection limit and its TLS and proxy settings.
pub struct ClientPort {
    pub listener: TcpListener,
    pub limit: Arc<ConnectionLimit>,
    pub tls: Option<Arc<TlsPort>>,
    pub proxies: TrustedProxies,
}

/// The source of client connections.
pub enum ConnectionSource {
    Tcp(TcpListener),
    Simulated(jeton_raft::IncomingPeerConnections),
}

/// Returns a stream of simulated connections.
pub fn accept_simulated(
    connections: jeton_raft::IncomingPeerConnections,
    limit: Arc<ConnectionLimit>,
) -> impl Stream<Item = io::Result<Connection>> {
    ReceiverStream::new(connections).map(move |stream| {
        let stream = stream?;
        let probation = limit.open_connections.admit(None, None);
        let remote = RemoteEndpoint::new(stream.handshake(), None);
        Ok(Connection::new(stream, remote, probation, &limit))
    })
}

/// Returns an endless stream of accepted connections.
pub fn accept(port: ClientPort) -> impl Stream<Item = io::Result<Connection>> {
    // Connections from trusted proxies that are still waiting for their PROXY protocol header.
    let pending_proxy_headers = FuturesUnordered::new();
    futures::stream::unfold((port, pending_proxy_headers), |(port, mut pending)| async move {
        let connection = port.next(&mut pending).await;
        Some((Ok(connection), (port, pending)))
    })
}

/// A newly accepted connection. `from` is the TCP peer, and `caller` is the original client's
/// address if a proxy has reported it.
struct NewConnection {
    stream: TcpStream,
    from: SocketAddr,
    caller: Option<SocketAddr>,
    /// Restricts the connection until its caller has authenticated.
    probation: Arc<Probation>,
}

type PendingProxyHeaderReads = FuturesUnordered<BoxFuture<'static, Option<NewConnection>>>;

impl ClientPort {
    /// Returns the next usable connection. PROXY protocol headers are read concurrently in
    /// `header_reads`, so that a slow proxy does not hold up other connections.
    async fn next(&self, header_reads: &mut PendingProxyHeaderReads) -> Connection {
        loop {
            let accepted = tokio::select! {
                Some(accepted) = header_reads.next() => accepted,
                accepted = self.accept() => accepted,
            };

            let Some(accepted) = accepted else { continue };

            // A trusted proxy's connection arrives here twice: first without a `caller`, and again
            // with one after its PROXY protocol header has been read.
            let expects_header =
                accepted.caller.is_none() && self.proxies.contains(accepted.from.ip());
            if !expects_header {
                return self.finish_connection(accepted);
            }
            header_reads.push(Box::pin(read_proxy_header(accepted)));
        }
    }

    /// Accepts the next connection. Returns `None` after an error.
    async fn accept(&self) -> Option<NewConnection> {
        let socket_permit = self.limit.open_connections.acquire_socket().await;
        let accepted = self.listener.accept().await;
        let accepted =
            accepted.and_then(|(stream, from)| stream.set_nodelay(true).map(|()| (stream, from)));

        match accepted {
            Ok((stream, from)) => {
                let probation =
                    self.limit.open_connections.admit(Some(network(from.ip())), socket_permit);
                Some(NewConnection { stream, from, caller: None, probation })
            }
            Err(error) => {
                warn!(%error, "a connection could not be accepted");
                // `accept` usually fails for lack of file descriptors, so try to free one by
                // closing the oldest connection whose caller is not identified.
                self.limit.open_connections.evict_oldest();
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                None
            }
        }
    }

    fn finish_connection(&self, accepted: NewConnection) -> Connection {
        let NewConnection { stream, from, caller, probation } = accepted;
        let stream = match &self.tls {
            Some(tls) => tls.accept(stream),
            None => IncomingConnection::plain(stream),
        };

        let mut remote = RemoteEndpoint::new(stream.handshake(), Some(from));
        remote.is_trusted_proxy = self.proxies.contains(from.ip());
        if let Some(caller) = caller.filter(|caller| *caller != from) {
            remote = remote.with_caller_address(Some(caller));
            // Trust the caller's HTTP forwarding headers only if the caller is itself a trusted
            // proxy.
            remote.is_trusted_proxy = self.proxies.contains(caller.ip());
            probation.set_address(network(caller.ip()));
        }

        Connection::new(stream, remote, probation, &self.limit)
    }
}

/// Reads the header in which a proxy reports the origin of a connection.
async fn read_proxy_header(mut accepted: NewConnection) -> Option<NewConnection> {
    let header = tokio::select! {
        biased;
        header = proxies::take_header(&mut accepted.stream) => header,
        () = accepted.probation.closed() => Err(io::ErrorKind::TimedOut.into()),
    };

    match header {
        // Always set `caller`, so that `next` doesn't wait for a second header.
        Ok(caller) => Some(NewConnection { caller: caller.or(Some(accepted.from)), ..accepted }),
        Err(error) => {
            debug!(%error, from = %accepted.from, "a proxy's connection ended before its header");
            accepted.probation.release();
            None
        }
    }
}

/// A client connection. Dropping it frees its slot under the connection limit.
pub struct Connection {
    stream: IncomingConnection,
    /// Bytes consumed by protocol detection, which the next reads return again.
    replay_buffer: Bytes,
    slot: Arc<ConnectionSlot>,
    /// Releases the connection's permit under `connections_max` on drop.
    ///
    /// This field must be declared after `stream`, so that it is dropped later. Dropping the stream
    /// releases the connection's [`Probation`] first, which stops a late request from taking a new
    /// permit that would never be freed.
    _release_guard: ReleaseOnDrop,
    /// Timer for the next check of whether the caller is still reading its responses.
    unread_check_timer: Option<Pin<Box<Sleep>>>,
    /// Measures how long writes have been blocked. It is `None` while writes make progress.
    write_stall_timer: Option<Pin<Box<Sleep>>>,
    /// Counts the connection as open in the metrics.
    _open: UsageGuard,
}

struct ReleaseOnDrop(Arc<ConnectionSlot>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// Returns whether `timer` has elapsed. If it is `None`, first starts it with `duration`.
fn poll_timer(
    timer: &mut Option<Pin<Box<Sleep>>>,
    duration: Duration,
    cx: &mut Context<'_>,
) -> bool {
    let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(duration)));
    timer.as_mut().poll(cx).is_ready()
}

impl Connection {
    /// Whether the caller has stopped reading. Schedules another check while responses are unread.
    fn is_reader_stalled(&mut self, cx: &mut Context<'_>) -> bool {
        loop {
            match self.slot.unread.reader_state() {
                ReaderState::Stalled => return true,
                // The caller has read all responses. Leave the timer running, so that it can be
                // reused for the next response.
                ReaderState::Idle => return false,
                ReaderState::Reading => {}
            }

            if !poll_timer(&mut self.unread_check_timer, STALL_CHECK_INTERVAL, cx) {
                return false;
            }
            self.unread_check_timer = None;
        }
    }

    /// Passes on the result of a write, or fails once writes have been blocked for too long.
    fn fail_if_stalled(
        &mut self,
        cx: &mut Context<'_>,
        write_result: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if write_result.is_ready() {
            self.write_stall_timer = None;
        } else if poll_timer(&mut self.write_stall_timer, READ_STALL_TIMEOUT, cx) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        write_result
    }

    fn new(
        stream: IncomingConnection,
        remote: RemoteEndpoint,
        probation: Arc<Probation>,
        limit: &ConnectionLimit,
    ) -> Self {
        let stream = stream.on_probation(Arc::clone(&probation));
        let slot = limit.admit(remote, probation);
        let _release_guard = ReleaseOnDrop(Arc::clone(&slot));
        let _open = limit.node_account.acquire(Resource::Connections, 1);

        Self {
            stream,
            replay_buffer: Bytes::new(),
            slot,
            _release_guard,
            unread_check_timer: None,
            write_stall_timer: None,
            _open,
        }
    }

    /// Waits for the TLS handshake, if the connection uses TLS.
    pub async fn wait_for_handshake(&mut self) -> io::Result<()> {
        self.stream.wait_for_handshake().await
    }

    /// Makes the next reads return these bytes, which were read to detect the protocol.
    pub fn put_back(&mut self, start: Bytes) {
        self.replay_buffer = start;
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<ConnectionSlot>;

    fn connect_info(&self) -> Arc<ConnectionSlot> {
        Arc::clone(&self.slot)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Return the bytes from `put_back` first, if any remain and `buf` has room.
        let len = buf.remaining().min(self.replay_buffer.len());
        if len > 0 {
            buf.put_slice(&self.replay_buffer.split_to(len));
            return Poll::Ready(Ok(()));
        }

        let read_result = Pin::new(&mut self.stream).poll_read(cx, buf);
        if read_result.is_pending() && self.is_reader_stalled(cx) {
            info!("a connection was closed because the client does not read its answers");
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read_result
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write_result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.fail_if_stalled(cx, write_result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write_result = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.fail_if_stalled(cx, write_result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn port(listener: TcpListener, limit: Arc<ConnectionLimit>, proxies: &[&str]) -> ClientPort {
        let proxies: Vec<String> = proxies.iter().map(ToString::to_string).collect();
        ClientPort { listener, limit, tls: None, proxies: TrustedProxies::new(&proxies) }
    }

    async fn listen_on_loopback() -> (TcpListener, SocketAddr) {
        let socket = bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
        let listener = listen(socket).expect("listening succeeds");
        let address = listener.local_addr().expect("the listener has an address");
        (listener, address)
    }

    /// Checks that a PROXY protocol header sets the caller's address, and that a proxy connection
    /// that sends nothing doesn't delay other connections.
    #[tokio::test]
    async fn optional_proxy_header_sets_the_caller_address() {
        let (listener, address) = listen_on_loopback().await;
        let limit = Arc::new(ConnectionLimit::with_capacity(9));
        let mut incoming = std::pin::pin!(accept(port(listener, limit, &["127.0.0.1"])));
        let _silent = TcpStream::connect(address).await.expect("connected");

        let mut proxy = TcpStream::connect(address).await.expect("connected");
        proxy.write_all(b"PROXY TCP4 203.0.113.9 10.0.0.1 4711 7401\r\nx").await.expect("sent");
        let mut proxied_connection =
            incoming.next().await.expect("the stream never ends").expect("accepted");
        assert_eq!(&*proxied_connection.slot.remote.address, "203.0.113.9");
        assert!(proxied_connection.slot.remote.is_loopback);
        assert_eq!(proxied_connection.read_u8().await.expect("received"), b'x');

        // If the proxy sends no PROXY protocol header, its own address is the caller's address, and
        // the first bytes remain readable.
        proxy = TcpStream::connect(address).await.expect("connected");
        proxy.write_all(b"GET /").await.expect("sent");
        let mut direct_connection =
            incoming.next().await.expect("the stream never ends").expect("accepted");
        assert_eq!(&*direct_connection.slot.remote.address, "127.0.0.1");
        assert_eq!(direct_connection.read_u8().await.expect("received"), b'G');
    }
}
