//! The protocol between the nodes of a cluster: gRPC on the peer port. Only this folder uses the
//! protocol's protobuf types.
//!
//! ```text
//!   client.rs    Peers: one set of connections per peer, openraft's network factory, calls
//!   network.rs     openraft's calls to one peer          replicate.rs  the append pipeline
//!   forward.rs     commands on their way to the leader   transfer.rs   a base file on its way
//!   held_votes.rs  which vote each member has on disk
//!   connect.rs     connections by lane, behind the Connector seam
//!   addresses.rs   where each member is now            admitted.rs   who receives the log
//!   server.rs    the other end; raft_door.rs, receive.rs, forwarded.rs do its three streams
//!   handler.rs   the seam to the node                    convert.rs, health.rs   types ↔ protobuf
//! ```
//!
//! **Lanes.** Each peer has three connections: log (replication, forwarded commands, read index),
//! liveness (heartbeats, votes, reports, probes) and bulk (base files). So a large transfer never
//! delays a heartbeat. HTTP/2 pings find a broken connection within two seconds.
//!
//! **Identity.** Every call names the cluster, its sender and the node that it is meant for. A
//! server answers only calls meant for it. Members that move introduce themselves and prove their
//! identity: [`crate::membership::introductions`].

mod addresses;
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

pub(crate) use addresses::Addresses;
pub(crate) use client::JoinClient;
pub use client::Peers;
pub use client::connect::{Connector, PeerCallError, TcpConnector};
pub use client::forward::{ForwardLink, LinkBroken};
pub use server::{PeerServer, RunningNode};

/// Types and stubs generated from `proto/jeton/peer/v1/peer.proto`.
pub(crate) mod pb {
    #![allow(clippy::all, clippy::pedantic, missing_docs)]
    tonic::include_proto!("jeton.peer.v1");
}

/// Largest message between peers, in bytes: the log's data for one append request and the largest
/// entry on top of it, with room to spare.
pub const MESSAGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Bytes that one stream may have under way before its sender has to wait.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Bytes that one connection may have under way.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
