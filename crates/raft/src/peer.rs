//! The protocol between the nodes of a cluster: gRPC on the peer port. Only this folder uses the
//! protocol's protobuf types.
//!
//! ```text
//!   client.rs        Peers: the calls of a node, and openraft's network factory
//!   client/          one file for each stream or policy of the calling side
//!   server.rs        the other end; server/ has one file for each of its streams
//!   handler.rs       the calls of the server to its node, and the messages as plain types
//!   join_handler.rs  handles identity queries (probes) and membership offers
//!   convert.rs       plain types ↔ protobuf
//!   addresses.rs, resolver.rs, member_names.rs   where each member is, and its certificate's name
//! ```
//!
//! **Lanes.** Each peer has three connections: log (replication, forwarded commands, read index),
//! liveness (heartbeats, votes, reports, probes) and bulk (base files). So a large transfer never
//! delays a heartbeat. HTTP/2 pings find a broken connection within two seconds. A slow connection
//! stays open while it moves bytes: see `server/receipts.rs`. A fourth connection only tests
//! whether large packets get through.
//!
//! **Identity.** Every call carries the ids of the cluster, the sender and the intended receiver. A
//! server refuses calls that are addressed to another node. A member whose address has changed
//! announces the new address and proves its identity: [`crate::membership::introductions`].

mod addresses;
pub(crate) mod applied_floor;
pub(crate) mod boot_ids;
mod client;
pub(crate) mod convert;
#[doc(hidden)]
pub mod fuzzing;
pub mod handler;
mod headers;
pub(crate) mod join_handler;
pub(crate) mod member_names;
pub mod resolver;
mod server;

#[cfg(test)]
mod tests;

pub(crate) use addresses::MemberAddresses;
pub(crate) use client::JoinClient;
pub use client::Peers;
pub use client::connect::{Connector, PeerCallError, TcpConnector};
pub use client::forward::{ForwardLink, LinkBroken};
pub(crate) use client::send_snapshot::parse_snapshot_index;
pub use server::{PeerServer, RunningNode};

/// Types and stubs generated from `proto/jeton/peer/v1/peer.proto`.
pub(crate) mod pb {
    #![allow(clippy::all, clippy::pedantic, missing_docs)]
    tonic::include_proto!("jeton.peer.v1");
}

/// Maximum size of a peer message: one full append request plus the largest entry, with headroom.
pub const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The HTTP/2 flow-control window of one stream.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// The HTTP/2 flow-control window of one connection.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
