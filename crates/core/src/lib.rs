//! The state machine of Jeton: its stored rows, and the command handlers (*rules*) that change
//! them. It is synchronous and deterministic.
//!
//! It uses no clock, no randomness, no I/O and no hash map order. The same log entries give the
//! same rows, replies and digest on every node, now and in a replay.
//!
//! ```text
//!  Entry { stamp, commands } ──► machine::apply ──► replies and events
//!                                     │
//!                request (id, age, reply cache)
//!                                     │
//!                         transact: several operations, atomically
//!                                     │
//!        tenant · family · session · record · lock · redis · signals · admin
//!                                     │
//!                         revocation: what is still active
//!                                     │
//!                         context: rows and their digest ──► Tables
//! ```
//!
//! Read "Data and revocation" in `ARCHITECTURE.md` first. It introduces the terms that all modules
//! use: log position, root, origin, cutoff, predicate, liveness, retention, sweep, feed and feature
//! level.
//!
//! Where to start: [`machine`], then `family/rotate.rs` (what happens when a spent token is
//! presented again), then [`read`]. Basic types: [`command`], [`mod@reply`], [`ids`].

#![forbid(unsafe_code)]
#![deny(missing_docs)]

// The modules form layers. A module may import only from its own layer and from the layers listed
// above it. `tests/house/layers.rs` enforces this, and treats each blank line here as a layer
// boundary.

// Basic values.
pub mod planted;
pub mod release;

// Access to the stored rows, and accounting of the work that each command does.
pub mod tables;

// The errors of commands and reads.
pub mod error;

// Encoding and key layout.
pub mod codec;
mod rows;

// The rules that depend on each other.
mod context;
mod family;
mod record;
mod request;
mod revocation;
mod session;
mod tenant;

// The rules that build on the layer above.
mod admin;
mod lock;
pub mod redis;
mod signals;
mod transact;

// Maintenance across all kinds of rows.
mod maintenance;

// The entry points for writes and for reads.
pub mod machine;
pub mod read;

// These modules are private, because only `machine` may call their rules. Re-export the parts that
// other crates need.
pub use admin::{audit, identity, local_checks, member_name, oauth_client, trust};
pub use context::{caller_clock, clock, level, outages};
pub use maintenance::{backup, inspect, personal_data};
pub use revocation::{access, feed};
pub use signals::{issuer, signal, status_list, stream, tracked};

// The types that nodes share with clients.
pub use jeton_types::{budget, command, health, ids, ip, limits, reply, text, token};
