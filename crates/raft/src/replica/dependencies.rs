//! The interfaces to the outside world, which tests and the simulation replace.

use std::sync::Arc;

use jeton_core::level::Level;
use jeton_storage::disk::{Disk, RealDisk};
use jeton_tls::{IncomingConnection, TlsPort};
use tokio::sync::mpsc;

use super::supervisor::Supervisor;
use crate::config::{LARGE_BASE_BYTES, PERMIT_BYTES_MIN};
use crate::peer::resolver::{Resolver, SystemResolver};
use crate::peer::{Connector, TcpConnector};
use crate::store::state_machine::EventSink;
use crate::time::clock::{Clock, SystemClock};

/// The incoming peer connections of a simulated node.
pub type IncomingPeerConnections = mpsc::Receiver<std::io::Result<IncomingConnection>>;

/// The interfaces to the outside world, replaced in tests and simulation.
pub struct NodeDependencies {
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Receives security events, if set.
    pub events: Option<Arc<dyn EventSink>>,
    /// Supervises the background tasks. The server adds its own.
    pub supervisor: Supervisor,
    /// An already bound listener for the peer port. If `None`, the node binds `peer_listen`.
    pub peer_listener: Option<tokio::net::TcpListener>,
    /// Simulated incoming peer connections. If set, the node opens no socket for peers.
    pub peer_connections: Option<IncomingPeerConnections>,
    /// Opens connections to peers. If `tls` is set, a TLS connector is used instead.
    pub connector: Arc<dyn Connector>,
    /// The TLS configuration for incoming and outgoing peer connections, if TLS is enabled.
    pub tls: Option<Arc<TlsPort>>,
    /// Resolves the names in `join`.
    pub resolver: Arc<dyn Resolver>,
    /// The highest feature level that this release can read and apply. Tests simulate older and
    /// newer releases.
    pub level: Level,
    /// A snapshot (base) file of at least this size gets an index file. The simulation lowers the
    /// size.
    pub index_bytes_min: u64,
    /// Members take turns to write base files of at least this size. The simulation lowers the
    /// size.
    pub permit_bytes_min: u64,
}

impl Default for NodeDependencies {
    /// The real implementations.
    fn default() -> Self {
        Self {
            disk: Arc::new(RealDisk),
            clock: Arc::new(SystemClock),
            events: None,
            supervisor: Supervisor::default(),
            peer_listener: None,
            peer_connections: None,
            connector: Arc::new(TcpConnector),
            tls: None,
            resolver: Arc::new(SystemResolver),
            level: Level::KNOWN,
            index_bytes_min: LARGE_BASE_BYTES,
            permit_bytes_min: PERMIT_BYTES_MIN,
        }
    }
}
