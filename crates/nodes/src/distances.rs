//! Simulates network latency between the nodes of a cluster that runs on one machine.
//!
//! A *relay* is a TCP proxy in front of a node's peer port. It delays the traffic in each direction
//! by half of the round-trip time.
//!
//! Each node advertises a relay as its peer address. The relay runs in that node's network
//! namespace, so partitions still apply. Callers reach every node without delay, as if they were in
//! the node's region. A relay keeps accepting connections while its node is stopped.

#![allow(clippy::disallowed_methods)] // relays are not part of a node

mod socket_owners;

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use socket_owners::SocketOwners;

/// The longest round-trip time that can be simulated. The setting `timing = "regions"` supports
/// only 200 ms between voters, but a learner may be further away.
const ROUND_TRIP_MAX_MS: u64 = 300;
/// The size of a relay's read buffer.
const CHUNK_BYTES: usize = 64 * 1024;
/// The maximum number of chunks that a relay buffers in each direction of a connection.
const CHUNKS_IN_FLIGHT_MAX: usize = 1_024;
/// Timers round up to a millisecond, so on average they fire half a millisecond late.
const MEAN_TIMER_DELAY: Duration = Duration::from_micros(500);

/// Round-trip times between regions. Nodes are assigned to regions round-robin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoundTrips {
    /// Round-trip times for the region pairs 1–2, 1–3, 2–3, 1–4 and so on.
    round_trip_per_pair: Vec<Duration>,
    region_count: usize,
}

impl FromStr for RoundTrips {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse_round_trip = |ms: &str| match ms.trim().parse() {
            Ok(ms @ 0..=ROUND_TRIP_MAX_MS) => Ok(Duration::from_millis(ms)),
            _ => {
                Err(format!("{ms:?} is not a number of milliseconds from 0 to {ROUND_TRIP_MAX_MS}"))
            }
        };
        let round_trip_per_pair =
            text.split(',').map(parse_round_trip).collect::<Result<Vec<_>, _>>()?;

        // There are n * (n - 1) / 2 pairs of n regions, so the list's length determines n.
        let region_count = (2..=5).find(|region_count| {
            region_count * (region_count - 1) / 2 == round_trip_per_pair.len()
        });
        let usage =
            "name a round trip for each pair of regions: 1, 3, 6 or 10 numbers, such as 65,80,140";
        Ok(Self { round_trip_per_pair, region_count: region_count.ok_or(usage)? })
    }
}

impl RoundTrips {
    /// The number of regions.
    pub fn regions(&self) -> usize {
        self.region_count
    }

    /// Returns the round-trip time between two nodes, given by zero-based index.
    pub fn between(&self, a: usize, b: usize) -> Duration {
        let region_a = a % self.region_count;
        let region_b = b % self.region_count;
        let lower_region = region_a.min(region_b);
        let higher_region = region_a.max(region_b);

        // `round_trip_per_pair` is the lower triangle of the matrix of round trips, stored row by
        // row.
        if lower_region == higher_region {
            Duration::ZERO
        } else {
            self.round_trip_per_pair[higher_region * (higher_region - 1) / 2 + lower_region]
        }
    }
}

/// Moves this thread into a network namespace.
#[cfg(target_os = "linux")]
fn enter_network(namespace: &File) -> io::Result<()> {
    use std::os::fd::AsFd as _;
    Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?)
}

/// Fails, because only Linux has network namespaces.
#[cfg(not(target_os = "linux"))]
fn enter_network(_namespace: &File) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "network namespaces need Linux"))
}

/// What identifies a node as the source of a connection.
struct SourceNode {
    ip: IpAddr,
    pid: Arc<AtomicU32>,
}

/// The TCP proxies that delay the peer traffic of a cluster. Dropping this value stops them.
pub(crate) struct Relays {
    round_trips: RoundTrips,
    sources: Arc<Mutex<Vec<SourceNode>>>,
    socket_owners: Arc<SocketOwners>,
    shutdown_senders: Vec<oneshot::Sender<()>>,
    /// The partitioned node, whose messages are held back in both directions.
    pub cut_off: watch::Sender<Option<usize>>,
}

impl Relays {
    pub fn new(round_trips: RoundTrips) -> Self {
        Self {
            round_trips,
            sources: Arc::default(),
            socket_owners: Arc::default(),
            shutdown_senders: Vec::new(),
            cut_off: watch::Sender::default(),
        }
    }

    /// Starts the relay of a newly started node, inside the network namespace `network`. The relay
    /// listens at `relay_address` and forwards to `node_address`.
    pub fn add(
        &mut self,
        relay_address: SocketAddr,
        node_address: SocketAddr,
        network: Option<&Path>,
        pid: Arc<AtomicU32>,
    ) -> Result<()> {
        let network = network.map(File::open).transpose().context("can't open a node's network")?;
        let round_trips = self.round_trips.clone();
        let sources = Arc::clone(&self.sources);
        let cut_off = self.cut_off.subscribe();
        // Relays are added in node order, so the number of relays is the new node's index.
        let relay = Relay {
            node: self.shutdown_senders.len(),
            node_address,
            round_trips,
            sources,
            socket_owners: Arc::clone(&self.socket_owners),
            cut_off,
        };
        self.sources.lock().push(SourceNode { ip: node_address.ip(), pid });

        let (shutdown_tx, shutdown_rx) = oneshot::channel();
        let (bound_tx, bound_rx) = std::sync::mpsc::channel();
        self.shutdown_senders.push(shutdown_tx);

        // The relay gets its own thread, because a network namespace is entered per thread, and so
        // that a busy workload doesn't add latency.
        std::thread::Builder::new().name("relay".to_owned()).spawn(move || {
            let listen = || {
                if let Some(namespace) = &network {
                    enter_network(namespace)?;
                }
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                io::Result::Ok((runtime.block_on(TcpListener::bind(relay_address))?, runtime))
            };
            match listen() {
                Err(error) => drop(bound_tx.send(Err(error))),
                Ok((listener, runtime)) => {
                    drop(bound_tx.send(Ok(())));
                    runtime.spawn(relay.serve(listener));
                    // Run until `Relays` is dropped, which closes this channel.
                    let _ = runtime.block_on(shutdown_rx);
                }
            }
        })?;

        bound_rx.recv()?.with_context(|| format!("can't start a relay at {relay_address}"))
    }
}

/// A TCP proxy that delays the peer traffic to one node.
#[derive(Clone)]
struct Relay {
    node: usize,
    node_address: SocketAddr,
    round_trips: RoundTrips,
    sources: Arc<Mutex<Vec<SourceNode>>>,
    socket_owners: Arc<SocketOwners>,
    cut_off: watch::Receiver<Option<usize>>,
}

impl Relay {
    async fn serve(self, listener: TcpListener) {
        loop {
            if let Ok((inbound, _)) = listener.accept().await {
                tokio::spawn(self.clone().connect(inbound));
            }
        }
    }

    /// Returns the node that has opened a connection.
    async fn find_source_node(&self, inbound: &TcpStream) -> io::Result<Option<usize>> {
        let address = inbound.peer_addr()?;
        if !address.ip().is_loopback() {
            return Ok(self.sources.lock().iter().position(|source| source.ip == address.ip()));
        }

        // On loopback, find the process that owns the connection. That costs much more CPU time.
        let ports = (address.port(), inbound.local_addr()?.port());
        let pids: Vec<u32> =
            self.sources.lock().iter().map(|source| source.pid.load(Ordering::Relaxed)).collect();
        let owners = Arc::clone(&self.socket_owners);
        tokio::task::spawn_blocking(move || owners.find(ports, &pids)).await?
    }

    async fn connect(self, inbound: TcpStream) -> io::Result<()> {
        let accepted_at = Instant::now();
        // If no node process has this connection open, the source node has already closed it, so
        // there is nothing to relay.
        let Some(source_node) = self.find_source_node(&inbound).await? else {
            return Ok(());
        };
        let round_trip = self.round_trips.between(source_node, self.node);

        // Simulate the TCP handshake. The search for the source counts as a part of it.
        sleep_until(accepted_at + round_trip).await;
        let node = TcpStream::connect(self.node_address).await?;
        inbound.set_nodelay(true).and(node.set_nodelay(true))?;

        let (requests, to_source) = inbound.into_split();
        let (responses, to_node) = node.into_split();
        let delay = (round_trip / 2).saturating_sub(MEAN_TIMER_DELAY);
        let link = Link { delay, ends: [source_node, self.node], cut_off: self.cut_off };
        tokio::try_join!(
            forward(requests, to_node, link.clone()),
            forward(responses, to_source, link)
        )
        .map(drop)
    }
}

/// The simulated network link between two nodes.
#[derive(Clone)]
struct Link {
    delay: Duration,
    ends: [usize; 2],
    cut_off: watch::Receiver<Option<usize>>,
}

/// Forwards bytes with the link's delay until the sender closes the connection.
async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: Link) -> io::Result<()> {
    let Link { delay, ends, mut cut_off } = link;
    let (chunk_tx, mut chunk_rx) = mpsc::channel(CHUNKS_IN_FLIGHT_MAX);

    let read_task = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        // Queue each chunk with its delivery time, until the connection closes or the writer stops.
        while let Ok(count) = from.read(&mut buffer).await
            && count > 0
        {
            let due = Instant::now() + delay;
            if chunk_tx.send((due, buffer[..count].to_vec())).await.is_err() {
                break;
            }
        }
        Ok(())
    };

    let write_task = async move {
        while let Some((due, bytes)) = chunk_rx.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }

            // Don't forward the bytes while the sending or receiving node is cut off by a simulated
            // partition.
            let is_connected = |partitioned_node: &Option<usize>| {
                partitioned_node.is_none_or(|node| !ends.contains(&node))
            };
            cut_off.wait_for(is_connected).await.map_err(io::Error::other)?;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };

    tokio::try_join!(read_task, write_task).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_assigned_to_regions_round_robin() {
        let round_trips: RoundTrips = "65, 80,140".parse().unwrap();
        let from = |a| [0, 1, 2, 3, 4].map(|b| round_trips.between(a, b).as_millis());
        assert_eq!([from(0), from(2)], [[0, 65, 80, 0, 65], [80, 140, 0, 80, 140]]);
    }

    #[test]
    fn invalid_round_trip_lists_are_refused() {
        for (text, message) in [("65,80", "each pair"), ("", "not a number"), ("301", "0 to 300")] {
            assert!(text.parse::<RoundTrips>().unwrap_err().contains(message), "{text}");
        }
    }
}
