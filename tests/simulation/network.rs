//! Names and connections in the simulated network. Every write is added to the trace.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use jeton_raft::IncomingPeerConnections;
use jeton_raft::peer::Connector;
use jeton_raft::peer::resolver::Resolver;
use jeton_tls::{Dialer, IncomingConnection, Network, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::codegen::BoxFuture;
use tonic::transport::{Channel, Endpoint};
use turmoil::net::{TcpListener, TcpStream};

use crate::links::{PACKET_BYTES, RETRANSMISSION_TIMEOUT, Route};
use crate::node::{FOREIGN_HOST, address, peer_address};
use crate::world::trace;

/// The maximum number of connections that wait to be accepted.
const ACCEPT_BACKLOG: usize = 64;

thread_local! {
    static DISPLACED_NODE: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Makes the peer address of `node` lead to the foreign cluster. `None` undoes that.
///
/// A host name resolves to the foreign host, as with a stale DNS record, so its connections stay
/// open afterwards. An IP address moves to the foreign host, so its connections break afterwards.
pub fn reuse_address_of(node: Option<usize>) {
    DISPLACED_NODE.set(node);
}

/// Returns the name that resolves to a node's IP address.
pub fn host_name(number: usize) -> String {
    format!("node-{number}.invalid")
}

fn resolve(host: &str) -> io::Result<IpAddr> {
    match host.strip_prefix("node-").and_then(|rest| rest.strip_suffix(".invalid")) {
        Some(number) => {
            let node = number.parse().map_err(io::Error::other)?;
            Ok(address(if DISPLACED_NODE.get() == Some(node) { FOREIGN_HOST } else { node }))
        }
        None => host.parse().map_err(io::Error::other),
    }
}

/// The simulated network, for both clients and peers.
#[derive(Clone, Copy)]
pub struct SimulatedNetwork;

impl Network for SimulatedNetwork {
    fn connect(&self, host: String, port: u16) -> BoxFuture<Box<dyn Stream>, io::Error> {
        Box::pin(async move {
            let target = SocketAddr::new(resolve(&host)?, port);
            let is_redirected = DISPLACED_NODE.get().map(peer_address) == Some(target);
            let target = if is_redirected { peer_address(FOREIGN_HOST) } else { target };
            let stream = SimulatedStream::new(TcpStream::connect(target).await?)?;
            Ok(Box::new(SimulatedStream { is_redirected, ..stream }) as Box<dyn Stream>)
        })
    }
}

impl Resolver for SimulatedNetwork {
    fn resolve_host(&self, host: String, port: u16) -> BoxFuture<Vec<SocketAddr>, io::Error> {
        Box::pin(async move { Ok(vec![SocketAddr::new(resolve(&host)?, port)]) })
    }

    fn resolve_srv(&self, _name: String) -> BoxFuture<Vec<(String, u16)>, io::Error> {
        Box::pin(async { Err(io::ErrorKind::NotFound.into()) })
    }
}

impl Connector for SimulatedNetwork {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Dialer::simulated(Arc::new(*self)))
    }
}

/// Accepts connections on a port of the current simulated host, until the node stops.
pub async fn listen(port: u16) -> io::Result<IncomingPeerConnections> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    let (sender, incoming) = mpsc::channel(ACCEPT_BACKLOG);

    tokio::spawn(async move {
        loop {
            let next = listener.accept().await;
            let next = next.and_then(|(stream, _)| SimulatedStream::new(stream));
            let next = next.map(|stream| IncomingConnection::simulated(Box::new(stream)));
            if sender.send(next).await.is_err() {
                return;
            }
        }
    });

    Ok(incoming)
}

/// A connection that traces what it writes, and delays what it reads from a faulty link.
struct SimulatedStream {
    stream: TcpStream,
    incoming_route: Route,
    /// Whether the foreign host has accepted this connection at a member's IP address.
    is_redirected: bool,
    /// The unread bytes of the current packet.
    packet: Vec<u8>,
    /// Completes when the current packet has passed the faulty link.
    arrival: Option<futures::future::BoxFuture<'static, ()>>,
}

impl SimulatedStream {
    fn new(stream: TcpStream) -> io::Result<Self> {
        let incoming_route =
            Route { from: stream.peer_addr()?.ip(), to: stream.local_addr()?.ip() };
        Ok(Self { stream, incoming_route, is_redirected: false, packet: Vec::new(), arrival: None })
    }
}

/// Resends a packet until it has passed its link.
async fn transmit(route: Route, port: u16, bytes: usize) {
    loop {
        match route.send(port, bytes) {
            Some(delay) if delay.is_zero() => return,
            Some(delay) => return sleep(delay).await,
            None => sleep(RETRANSMISSION_TIMEOUT).await,
        }
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.packet.is_empty() {
            if !self.incoming_route.is_faulty() {
                return Pin::new(&mut self.stream).poll_read(cx, buf);
            }
            let mut bytes = [0; PACKET_BYTES];
            let mut packet = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(cx, &mut packet))?;
            if packet.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.packet = packet.filled().to_vec();
            let port = self.stream.local_addr()?.port();
            self.arrival = Some(Box::pin(transmit(self.incoming_route, port, self.packet.len())));
        }

        if let Some(arrival) = &mut self.arrival {
            ready!(arrival.as_mut().poll(cx));
            self.arrival = None;
        }
        let len = self.packet.len().min(buf.remaining());
        buf.put_slice(self.packet.drain(..len).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_redirected && DISPLACED_NODE.get().is_none() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if let (Poll::Ready(Ok(len)), Ok(from), Ok(to)) =
            (&written, self.stream.local_addr(), self.stream.peer_addr())
        {
            trace(&format_args!("{from} to {to}"), &bytes[..*len]);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
