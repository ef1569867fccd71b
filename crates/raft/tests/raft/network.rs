//! A test network with configurable latency, limited links, and one-way or two-way partitions.
//!
//! Bytes blocked by a partition arrive after it heals, as with TCP. No connection opens across a
//! partition. Responses can be unblocked separately, so that a node receives stale responses but no
//! new requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use jeton_raft::NodeDependencies;
use jeton_raft::peer::Connector;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};

/// Bytes that a connection buffers before its sender blocks.
const BUFFER_BYTES: usize = 64 * 1024;

/// Source address, destination address, and kind of traffic.
type Route = (String, String, TrafficDirection);

/// The side of a connection that sends the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TrafficDirection {
    /// Bytes from the node that opened the connection.
    Requests,
    /// Bytes from the node that accepted the connection.
    Responses,
}

/// A limit on what one node sends to another.
#[derive(Debug, Clone, Copy)]
pub enum LinkLimit {
    /// The rate of each connection.
    BytesPerSecond(u32),
    /// A larger write blocks its connection for good, as TCP does on a path with a wrong MTU.
    PacketBytes(usize),
}

/// The links between all nodes of a test.
#[derive(Clone)]
pub struct Network {
    /// The one-way latency.
    delay: Duration,
    blocked_routes: Arc<watch::Sender<BTreeSet<Route>>>,
    /// The limits by source and destination address.
    limits: Arc<Mutex<BTreeMap<(String, String), LinkLimit>>>,
}

impl Network {
    pub fn new(round_trip: Duration) -> Self {
        Self { delay: round_trip / 2, blocked_routes: Arc::default(), limits: Arc::default() }
    }

    /// Configures `dependencies` so that the node at `address` connects to its peers through this
    /// network.
    pub fn attach(&self, address: &str, dependencies: &mut NodeDependencies) {
        let network = self.clone();
        let local_addr = address.to_owned();
        dependencies.connector = Arc::new(NetworkConnector { network, local_addr });
    }

    /// Blocks all traffic for the given `(from, to)` pairs.
    pub fn block<'a>(&self, routes: impl IntoIterator<Item = (&'a str, &'a str)>) {
        let routes = routes.into_iter().flat_map(|(from, to)| {
            [TrafficDirection::Requests, TrafficDirection::Responses]
                .map(|traffic| (from.to_owned(), to.to_owned(), traffic))
        });
        self.blocked_routes.send_modify(|blocked| blocked.extend(routes));
    }

    /// Unblocks responses from `from` to `to`, including those to requests sent before the
    /// partition.
    pub fn allow_responses(&self, from: &str, to: &str) {
        let route = (from.to_owned(), to.to_owned(), TrafficDirection::Responses);
        self.blocked_routes.send_modify(|blocked| {
            blocked.remove(&route);
        });
    }

    /// Limits the traffic from `from` to `to`.
    pub fn limit(&self, from: &str, to: &str, limit: LinkLimit) {
        self.limits.lock().insert((from.to_owned(), to.to_owned()), limit);
    }

    /// Heals all partitions.
    pub fn heal(&self) {
        self.blocked_routes.send_modify(BTreeSet::clear);
    }

    async fn wait_until_open(&self, route: &Route) {
        // The wait can't fail, because `self` keeps the channel's sender alive.
        let _ = self.blocked_routes.subscribe().wait_for(|blocked| !blocked.contains(route)).await;
    }

    async fn connect(
        self,
        local_addr: String,
        remote_addr: String,
    ) -> std::io::Result<DuplexStream> {
        let request_route = (local_addr.clone(), remote_addr.clone(), TrafficDirection::Requests);
        let response_route = (remote_addr.clone(), local_addr, TrafficDirection::Responses);
        self.wait_until_open(&request_route).await;
        self.wait_until_open(&response_route).await;

        let stream = TcpStream::connect(&remote_addr).await?;
        stream.set_nodelay(true)?;
        let (socket_reader, socket_writer) = stream.into_split();

        // The node gets one end of an in-memory pipe. Two tasks relay between the other end and the
        // socket.
        let (node_end, relay_end) = tokio::io::duplex(BUFFER_BYTES);
        let (pipe_reader, pipe_writer) = tokio::io::split(relay_end);
        tokio::spawn(self.clone().relay(request_route, pipe_reader, socket_writer));
        tokio::spawn(self.relay(response_route, socket_reader, pipe_writer));
        Ok(node_end)
    }

    /// Copies bytes from `input` to `output` until either is closed. Adds the network's latency,
    /// and holds the bytes back while `route` is blocked.
    async fn relay(
        self,
        route: Route,
        mut input: impl AsyncRead + Unpin + Send + 'static,
        mut output: impl AsyncWrite + Unpin + Send + 'static,
    ) {
        let (sender, mut in_flight) = mpsc::unbounded_channel();
        let delay = self.delay;
        tokio::spawn(async move {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(count @ 1..) = input.read(&mut buffer).await {
                if sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_err() {
                    return;
                }
            }
        });

        let (from, to, _) = route.clone();
        let link = (from, to);
        while let Some((arrival, bytes)) = in_flight.recv().await {
            sleep_until(arrival).await;
            self.wait_until_open(&route).await;
            let limit = self.limits.lock().get(&link).copied();
            match limit {
                Some(LinkLimit::BytesPerSecond(rate)) => {
                    sleep(Duration::from_secs(bytes.len() as u64) / rate).await;
                }
                Some(LinkLimit::PacketBytes(bytes_max)) if bytes.len() > bytes_max => {
                    while in_flight.recv().await.is_some() {}
                    break;
                }
                _ => {}
            }
            if output.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = output.shutdown().await;
    }
}

/// Opens a node's connections through the test network.
#[derive(Clone)]
struct NetworkConnector {
    network: Network,
    local_addr: String,
}

impl Connector for NetworkConnector {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.clone())
    }
}

impl Service<Uri> for NetworkConnector {
    type Response = TokioIo<DuplexStream>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let remote_addr = uri.authority().unwrap().to_string();
        let connect_future = self.network.clone().connect(self.local_addr.clone(), remote_addr);
        Box::pin(async move { connect_future.await.map(TokioIo::new) })
    }
}
