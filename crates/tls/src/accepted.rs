//! Incoming connections. The first byte that a caller sends shows whether it uses TLS. The TLS
//! handshake runs during the connection's first read, and not in the accept loop, so a slow caller
//! doesn't delay other callers. The connection's [`Probation`] sets the deadline for the handshake.
//!
//! If the first byte starts a TLS handshake, the connection uses TLS. Otherwise it continues in
//! plaintext, unless the port requires TLS. In that case the caller gets an error message, and the
//! connection is closed.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{FallibleAccept, TlsAcceptor};
use tonic::transport::server::Connected;

use crate::caller_certificates::CallerCertificates;
use crate::material::revoked::RevokedCertificates;
use crate::material::validity::Validity;
use crate::material::{Certificate, parse_peer_chain};
use crate::mode::CallerKind;
use crate::network;
use crate::probation::Probation;

/// First byte of a TLS handshake.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;
/// First bytes of an HTTP/2 connection.
const HTTP2_PREFIX: &[u8] = b"PRI";
const HTTP2_SETTINGS: u8 = 4;
const HTTP2_GOAWAY: u8 = 7;
const HTTP2_INADEQUATE_SECURITY: u8 = 12;
/// The first byte of a request in the Redis protocol.
const REDIS_PREFIX: &[u8] = b"*";
/// Timeout for sending the error response to a refused caller.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The error message for callers that connect without TLS to a port that requires it.
const TLS_REQUIRED_MESSAGE: &str = "this port speaks TLS only";

/// The result of a caller's TLS handshake. It is set before the first request is read. The cell
/// stays empty without TLS, and holds `None` if the caller used TLS without a certificate.
#[derive(Debug, Default)]
pub struct Handshake(OnceLock<Option<Certificate>>);

impl Handshake {
    /// Returns whether the connection has completed a TLS handshake.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns the caller's verified certificate, if the caller presented one.
    #[must_use]
    pub fn certificate(&self) -> Option<&Certificate> {
        self.0.get()?.as_ref()
    }
}

/// An incoming connection, with or without TLS.
pub struct IncomingConnection {
    state: ConnectionState,
    probation: Option<Arc<Probation>>,
    /// Resolves to `true` if the connection must be closed because its caller failed to identify
    /// itself, and to `false` if it may stay open. `None` if no identification is pending.
    probation_outcome: Option<Pin<Box<dyn Future<Output = bool> + Send>>>,
    handshake: Arc<Handshake>,
    /// Whether this connection's port serves clients or other members of the cluster.
    callers: CallerKind,
    /// The port's current list of revoked certificates, which a reload replaces.
    revoked_certificates: Arc<ArcSwap<RevokedCertificates>>,
    caller_certificates: Arc<CallerCertificates>,
    /// Keeps the caller in `caller_certificates` while this connection is open.
    caller_validity: Option<Arc<Validity>>,
}

enum ConnectionState {
    AwaitingFirstByte { stream: TcpStream, server: Arc<ServerConfig>, is_tls_required: bool },
    Handshaking(Box<FallibleAccept<TcpStream>>),
    Open(Box<dyn network::Stream>),
    Closed,
}

impl IncomingConnection {
    /// Wraps a TCP connection that never uses TLS.
    #[must_use]
    pub fn plain(stream: TcpStream) -> Self {
        Self::new(ConnectionState::Open(Box::new(stream)))
    }

    /// Wraps a connection of a simulated network, without TLS.
    #[must_use]
    pub fn simulated(stream: Box<dyn network::Stream>) -> Self {
        Self::new(ConnectionState::Open(stream))
    }

    fn new(state: ConnectionState) -> Self {
        Self {
            state,
            probation: None,
            probation_outcome: None,
            handshake: Arc::default(),
            callers: CallerKind::Clients,
            revoked_certificates: Arc::default(),
            caller_certificates: Arc::default(),
            caller_validity: None,
        }
    }

    /// Wraps a TCP connection whose first byte will show whether it uses TLS.
    pub(crate) fn with_tls_detection(
        stream: TcpStream,
        server: Arc<ServerConfig>,
        is_tls_required: bool,
        callers: CallerKind,
        revoked_certificates: Arc<ArcSwap<RevokedCertificates>>,
        caller_certificates: Arc<CallerCertificates>,
    ) -> Self {
        Self {
            state: ConnectionState::AwaitingFirstByte { stream, server, is_tls_required },
            probation: None,
            probation_outcome: None,
            handshake: Arc::default(),
            callers,
            revoked_certificates,
            caller_certificates,
            caller_validity: None,
        }
    }

    /// Returns the handshake result, which is filled in once the first bytes have been read.
    #[must_use]
    pub fn handshake(&self) -> Arc<Handshake> {
        Arc::clone(&self.handshake)
    }

    /// Puts the connection on [`Probation`]. If it times out or is evicted before its caller has
    /// identified itself, all further reads and writes fail.
    #[must_use]
    pub fn on_probation(mut self, probation: Arc<Probation>) -> Self {
        self.probation = Some(Arc::clone(&probation));
        self.probation_outcome =
            Some(Box::pin(async move { probation.wait_for_rejection().await }));
        self
    }

    /// Waits until the TLS handshake has finished, or until the connection turns out not to use
    /// TLS.
    ///
    /// # Errors
    /// Fails if the handshake failed or the connection was closed.
    pub async fn wait_for_handshake(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| self.poll_open(cx)).await
    }

    /// Fails if the connection timed out or was evicted before its caller identified itself. While
    /// that is still undecided, registers the task to be woken when it is decided.
    fn check_probation(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(outcome) = &mut self.probation_outcome else { return Ok(()) };
        let Poll::Ready(failed) = outcome.as_mut().poll(cx) else { return Ok(()) };

        self.probation_outcome = None;
        if failed {
            self.state = ConnectionState::Closed;
            let message = "its caller has not identified itself";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, message));
        }
        Ok(())
    }

    /// Drives TLS detection and the handshake until the connection is ready for data. Fails if the
    /// connection has failed its probation, or if the caller's certificate is revoked.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_probation(cx)?;
        let handshake_poll = self.poll_handshake(cx);

        // Check for revocation on writes as well as reads, so that a caller that only receives data
        // is disconnected, too.
        if let Some(peer) = self.handshake.certificate()
            && self.revoked_certificates.load().contains(peer)
        {
            self.state = ConnectionState::Closed;
            let message = "its certificate was revoked";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, message)));
        }

        handshake_poll
    }

    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                ConnectionState::Open(_) => return Poll::Ready(Ok(())),
                ConnectionState::Closed => {
                    return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
                }
                ConnectionState::Handshaking(accept) => {
                    let stream = ready!(Pin::new(&mut **accept).poll(cx));
                    let stream = stream.map_err(|(error, stream)| {
                        // rustls has already sent the reason as a TLS alert, so the refusal needs
                        // no message.
                        self.refuse(stream, Vec::new());
                        error
                    })?;

                    self.complete_handshake(stream)?;
                }
                ConnectionState::AwaitingFirstByte { stream, .. } => {
                    let mut prefix = [0; HTTP2_PREFIX.len()];
                    let mut prefix = ReadBuf::new(&mut prefix);
                    ready!(stream.poll_peek(cx, &mut prefix))?;
                    self.detect_tls(prefix.filled())?;
                }
            }
        }
    }

    /// Records the caller's certificate, and opens the connection for data. A port for members
    /// refuses every caller without a node's certificate.
    fn complete_handshake(&mut self, stream: TlsStream<TcpStream>) -> io::Result<()> {
        let (_, tls) = stream.get_ref();
        let certificate = tls.peer_certificates().and_then(parse_peer_chain);

        // The same CA may issue the certificates of clients and nodes. Only a node's certificate
        // allows server authentication.
        let is_node = certificate.as_ref().is_some_and(|peer| peer.allows_server_auth);
        if self.callers == CallerKind::Members && !is_node {
            self.state = ConnectionState::Closed;
            let message = "a client's certificate, but only nodes may connect";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }

        if self.callers == CallerKind::Clients
            && let Some(certificate) = &certificate
        {
            let now_s = UnixTime::now().as_secs();
            self.caller_validity = self.caller_certificates.record(certificate, now_s);
        }

        // This can't fail: the cell is set only here.
        let _ = self.handshake.0.set(certificate);
        if self.callers == CallerKind::Members
            && let Some(probation) = &self.probation
        {
            // The certificate has identified the caller as a node, and connections of nodes don't
            // count towards the port's limit.
            probation.release();
        }

        self.state = ConnectionState::Open(Box::new(stream));
        Ok(())
    }

    fn refuse(&mut self, stream: TcpStream, refusal: Vec<u8>) {
        self.state = ConnectionState::Closed;
        self.probation_outcome = None;
        tokio::spawn(send_refusal(stream, refusal, self.probation.take()));
    }

    fn detect_tls(&mut self, prefix: &[u8]) -> io::Result<()> {
        let state = std::mem::replace(&mut self.state, ConnectionState::Closed);
        let ConnectionState::AwaitingFirstByte { stream, server, is_tls_required } = state else {
            return Ok(());
        };

        match prefix.first() {
            Some(&TLS_HANDSHAKE_BYTE) => {
                let accept = TlsAcceptor::from(server).accept(stream).into_fallible();
                self.state = ConnectionState::Handshaking(Box::new(accept));
                if let Some(probation) = &self.probation {
                    probation.begin_tls();
                }
            }
            Some(_) if is_tls_required => {
                self.refuse(stream, encode_refusal(prefix));
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a caller without TLS"));
            }
            // Either plaintext is allowed, or the caller has disconnected without sending anything.
            // In the second case, the next read returns end of file.
            _ => self.state = ConnectionState::Open(Box::new(stream)),
        }
        Ok(())
    }
}

/// Sends `refusal` to the caller, and then reads until the caller disconnects. Closing a socket
/// with unread data would reset the connection, and the caller could lose the response. The socket
/// can still be evicted meanwhile.
async fn send_refusal(mut stream: TcpStream, refusal: Vec<u8>, probation: Option<Arc<Probation>>) {
    let respond = async {
        stream.write_all(&refusal).await?;
        stream.shutdown().await?;
        while stream.read(&mut [0; 4_096]).await? > 0 {}
        io::Result::Ok(())
    };
    let respond = timeout(REFUSAL_TIMEOUT, respond);

    // Ignore any error from sending the response, because the caller may already have disconnected.
    let Some(probation) = probation else {
        let _ = respond.await;
        return;
    };
    tokio::select! {
        biased;
        _ = respond => {}
        () = probation.closed() => {}
    }

    probation.release();
}

/// Encodes [`TLS_REQUIRED_MESSAGE`] as an error in the protocol that the caller's first bytes
/// indicate: Redis, HTTP/2 or HTTP/1.1.
fn encode_refusal(prefix: &[u8]) -> Vec<u8> {
    let message = TLS_REQUIRED_MESSAGE.as_bytes();
    if prefix.starts_with(REDIS_PREFIX) {
        return format!("-ERR {TLS_REQUIRED_MESSAGE}: use rediss:// and trust its authority\r\n")
            .into_bytes();
    }

    if prefix.starts_with(HTTP2_PREFIX) {
        // An empty SETTINGS frame, then GOAWAY (RFC 9113 §6.5, §6.8). A frame header consists of
        // the length (3 bytes), the type, the flags and the stream id (4 bytes).
        let length = u8::try_from(8 + message.len()).expect("the message is short");
        let mut frames = vec![0, 0, 0, HTTP2_SETTINGS, 0, 0, 0, 0, 0];
        let goaway_header = [0, 0, length, HTTP2_GOAWAY, 0, 0, 0, 0, 0];
        let last_stream_id = [0_u8; 4];
        let error_code = [0, 0, 0, HTTP2_INADEQUATE_SECURITY];
        frames.extend(goaway_header);
        frames.extend(last_stream_id);
        frames.extend(error_code);
        frames.extend(message);
        return frames;
    }

    let length = message.len() + 1;
    format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\
         Content-Length: {length}\r\n\r\n{TLS_REQUIRED_MESSAGE}\n"
    )
    .into_bytes()
}

impl Drop for IncomingConnection {
    fn drop(&mut self) {
        if let Some(probation) = &self.probation {
            probation.release();
        }
    }
}

/// Information about a connection that is attached to each of its requests.
#[derive(Clone)]
pub struct ConnectionInfo {
    /// The result of the TLS handshake.
    pub handshake: Arc<Handshake>,
    /// Tracks whether the caller has identified itself in time. `None` if the port doesn't require
    /// that.
    pub probation: Option<Arc<Probation>>,
}

impl Connected for IncomingConnection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo { handshake: self.handshake(), probation: self.probation.clone() }
    }
}

impl AsyncRead for IncomingConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?;

        let filled_before = buf.filled().len();
        let result = match &mut self.state {
            ConnectionState::Open(stream) => Pin::new(stream).poll_read(cx, buf),
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        };

        // Until the caller has identified itself, the bytes that it sends count towards the port's
        // memory limit.
        let is_unidentified = self.probation_outcome.is_some();
        if is_unidentified
            && result.is_ready()
            && let Some(probation) = &self.probation
        {
            probation.record_received(buf.filled().len() - filled_before);
        }

        result
    }
}

impl AsyncWrite for IncomingConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?;
        match &mut self.state {
            ConnectionState::Open(stream) => Pin::new(stream).poll_write(cx, bytes),
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?;
        match &mut self.state {
            ConnectionState::Open(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // While an HTTP/1 server waits for its handler, it calls only `poll_flush`. So this method
        // must also detect that an unidentified connection has timed out or was evicted.
        self.check_probation(cx)?;
        match &mut self.state {
            ConnectionState::Open(stream) => Pin::new(stream).poll_flush(cx),
            // The connection is not open, so there is nothing to flush.
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            ConnectionState::AwaitingFirstByte { stream, .. } => Pin::new(stream).poll_shutdown(cx),
            ConnectionState::Open(stream) => Pin::new(stream).poll_shutdown(cx),
            ConnectionState::Handshaking(_) | ConnectionState::Closed => Poll::Ready(Ok(())),
        }
    }
}
