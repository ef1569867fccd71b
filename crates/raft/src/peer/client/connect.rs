//! Caches the connections to peers by address, member and lane. A connection is opened on first use
//! and shared by all calls. The transport reconnects after a failure.
//!
//! The path of the endpoint's URI contains the node id of the called member. Two members may have
//! used the same address at different times, so the TLS handshake needs the id to know which
//! certificate to expect.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use jeton_tls::Dialer;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use crate::peer::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use crate::types::NodeId;

/// Timeout for making a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of HTTP/2 keepalive pings, which are also sent on idle connections.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is considered broken if a ping gets no response within this time.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// A category of traffic between nodes. Each category has its own connection to a peer, so that a
/// large transfer never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Carries log replication, forwarded commands and read index requests.
    Log,
    /// Carries heartbeats, votes, health reports and identity queries.
    Liveness,
    /// Carries snapshots (base files).
    Bulk,
    /// Carries the test for lost large packets, which blocks its connection if it fails.
    PacketTest,
}

/// Opens connections to peers. Has implementations for TCP, TLS and the simulation.
pub trait Connector: Send + Sync + 'static {
    /// Returns a channel to the endpoint, which connects when first used.
    fn connect(&self, endpoint: Endpoint) -> Channel;
}

/// Plain TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(Dialer::plain())
    }
}

/// An error of an RPC to a peer address.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PeerCallError {
    /// The address is invalid.
    #[error("{address:?} is not host:port")]
    Address { address: String },
    /// The connection failed or the request timed out.
    #[error("{address} can't be reached: {reason}")]
    Unreachable { address: String, reason: String },
    /// The host refused the connection.
    #[error("{address} can't be reached: no process listens there")]
    Closed { address: String },
    /// The responding node is not the intended peer, or is not ready for the call.
    #[error("{address} refused: {reason}")]
    Refused { address: String, reason: String },
    /// The peer's response can't be decoded.
    #[error("{address} sent a malformed response: {reason}")]
    Malformed { address: String, reason: String },
}

impl PeerCallError {
    /// Converts a gRPC status, and distinguishes the peer's refusals from transport failures.
    pub(crate) fn from_status(address: &str, status: &tonic::Status) -> Self {
        use tonic::Code;
        let address = address.to_owned();
        let reason = status.message().to_owned();
        match status.code() {
            Code::FailedPrecondition | Code::PermissionDenied | Code::Unauthenticated => {
                Self::Refused { address, reason }
            }
            Code::InvalidArgument | Code::OutOfRange | Code::DataLoss | Code::Unimplemented => {
                Self::Malformed { address, reason }
            }
            _ if is_connection_refused(status) => Self::Closed { address },
            code => Self::Unreachable { address, reason: format!("{reason} ({code:?})") },
        }
    }

    /// Creates the error for a malformed response from `address`.
    pub(crate) fn malformed(address: &str, reason: impl ToString) -> Self {
        Self::Malformed { address: address.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn unreachable(address: &str, reason: impl Into<String>) -> Self {
        Self::Unreachable { address: address.to_owned(), reason: reason.into() }
    }

    pub(crate) fn timeout(address: &str, after: Duration) -> Self {
        Self::unreachable(address, format!("no answer within {} ms", after.as_millis()))
    }
}

/// Whether the connection failed because the other machine's port is closed.
fn is_connection_refused(status: &tonic::Status) -> bool {
    std::iter::successors(status.source(), |&cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|io| io.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// Identifies a connection: the peer's address, the node id expected at that address, and the lane.
type ChannelKey = (String, Option<NodeId>, Lane);

/// All connections of a node to its peers, with the time when each was first used.
pub(crate) struct Connections {
    connector: Arc<dyn Connector>,
    channels: Mutex<BTreeMap<ChannelKey, (Channel, Instant)>>,
}

impl Connections {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self { connector, channels: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the cached channel to `address` for the traffic category `lane`, or creates the
    /// channel. `member` is the node id that is expected at that address, or `None` to accept any
    /// node.
    pub(crate) fn channel(
        &self,
        address: &str,
        member: Option<NodeId>,
        lane: Lane,
    ) -> Result<Channel, PeerCallError> {
        let mut channels = self.channels.lock();
        let key = (address.to_owned(), member, lane);
        if let Some((channel, _)) = channels.get(&key) {
            return Ok(channel.clone());
        }

        let endpoint = endpoint(address, member)?;
        let channel = self.connector.connect(endpoint);
        channels.insert(key, (channel.clone(), Instant::now()));
        Ok(channel)
    }

    /// Drops an unresponsive connection, so that the next call reconnects. After a network outage,
    /// an old TCP connection may deliver nothing long after the network has recovered. A connection
    /// that is younger than the connect timeout is kept, because it may still be connecting.
    pub(crate) fn drop_unresponsive(&self, address: &str, member: NodeId, lane: Lane) {
        let key = (address.to_owned(), Some(member), lane);
        let mut channels = self.channels.lock();
        if channels.get(&key).is_some_and(|(_, created_at)| created_at.elapsed() >= CONNECT_TIMEOUT)
        {
            channels.remove(&key);
        }
    }

    /// Drops all connections to `address`. Used when the peer was removed from the cluster or has a
    /// new address.
    pub(crate) fn drop_connections(&self, address: &str) {
        self.channels.lock().retain(|(cached_address, ..), _| cached_address != address);
    }
}

fn endpoint(address: &str, member: Option<NodeId>) -> Result<Endpoint, PeerCallError> {
    let member = member.map_or_else(String::new, |member| member.to_string());
    let endpoint = Endpoint::from_shared(format!("http://{address}/{member}"))
        .map_err(|_| PeerCallError::Address { address: address.to_owned() })?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES))
}
