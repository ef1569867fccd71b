//! The Redis protocol on the client port, for sessions, tokens, locks and counters.
//!
//! ```text
//!  detect_protocol ─┬─ `*` ─▶ connection ─┬─ handshake: HELLO, AUTH, CLIENT, INFO …
//!                   │                     ├─ key_commands, transaction ─▶ a read, or a `RunKeys`
//!                   │                     ├─ scan: pages of names
//!                   │                     ├─ subscribe ◀─ channels ◀─ applied entries
//!                   │                     └─ eval ─▶ scripts ─▶ lua ─▶ one `RunKeys` for many
//!                   └─ else ─▶ gRPC and HTTP
//! ```
//!
//! No request of a web page counts as a command. The state machine defines what keys are, and what
//! commands do. This crate never changes a key itself.

// Building blocks that don't depend on connections.
mod command_table;
mod errors;
mod lua;
mod pinned_memory;
mod session_subjects;
mod time;

// The subscribers of this node.
mod channels;

// From commands to an entry of the log.
mod proposal;

// The scripts of all connections, in batches.
mod scripts;

// State shared by all connections.
mod server;

// One connection, and its commands.
mod connection;

// Protocol detection on the client port.
pub mod detect_protocol;

pub use detect_protocol::detect_protocol;
pub use server::RedisServer;
