//! Connections through the simulated network. Every write is added to the trace.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use jeton_raft::Incoming;
use jeton_raft::peer::Connector;
use jeton_tls::{Dialer, IncomingConnection, Network, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tonic::codegen::BoxFuture;
use tonic::transport::{Channel, Endpoint};
use turmoil::net::{TcpListener, TcpStream};

use crate::world::trace;

/// The maximum number of connections that wait to be accepted.
const ACCEPT_BACKLOG: usize = 64;

/// The simulated network, for both clients and peers.
#[derive(Clone, Copy)]
pub struct SimulatedNetwork;

impl Network for SimulatedNetwork {
    fn connect(&self, host: String, port: u16) -> BoxFuture<Box<dyn Stream>, io::Error> {
        Box::pin(async move {
            let host: IpAddr = host.parse().map_err(io::Error::other)?;
            let stream = TcpStream::connect((host, port)).await?;
            Ok(Box::new(TracedStream(stream)) as Box<dyn Stream>)
        })
    }
}

impl Connector for SimulatedNetwork {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Dialer::simulated(Arc::new(*self)))
    }
}

/// Accepts connections on a port of the current simulated host, until the node stops.
pub async fn listen(port: u16) -> io::Result<Incoming> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    let (sender, incoming) = mpsc::channel(ACCEPT_BACKLOG);

    tokio::spawn(async move {
        loop {
            let next = listener.accept().await;
            let next = next
                .map(|(stream, _)| IncomingConnection::simulated(Box::new(TracedStream(stream))));
            if sender.send(next).await.is_err() {
                return;
            }
        }
    });

    Ok(incoming)
}

struct TracedStream(TcpStream);

impl AsyncRead for TracedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for TracedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(cx, bytes);
        if let (Poll::Ready(Ok(len)), Ok(from), Ok(to)) =
            (&written, self.0.local_addr(), self.0.peer_addr())
        {
            trace(&format_args!("{from} to {to}"), &bytes[..*len]);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
