//! The state machine of Jeton: commands, replies, rows and rules. Pure, synchronous, deterministic.
//!
//! It uses no clock, no randomness, no I/O and no hash map order. The same entries give the same
//! rows, replies and digest on every node, now and in a replay.
//!
//! ```text
//!  Entry { stamp, commands } ──► machine::apply ──► replies and events
//!                                     │
//!                request (name, age, memory)
//!                                     │
//!                         transact: several of these, or none
//!                                     │
//!        tenant · family/{create, rotate, touch, update} · session · record · suspension
//!                     └────────── roots: what is active ──────────┘ · revocation · expiry
//!                                     │
//!                         turn: rows and their digest ──► Tables
//! ```
//!
//! Where to start: [`machine`], then `family/rotate.rs` (what happens when a spent token is
//! presented again), then [`read`]. Basic types: [`command`], [`mod@reply`], [`ids`].

#![forbid(unsafe_code)]
#![deny(missing_docs)]

// Modules are in layers, and import only from their own and earlier ones. `tests/house/imports.rs`
// reads the layers from here: a blank line begins the next one.

pub mod budget;
pub mod causes;
pub mod digest;
pub mod hex;
pub mod ids;
pub mod ip;
pub mod limits;
pub mod planted;
pub mod release;
pub mod roughly;
pub mod tables;

mod admission;
pub mod codec;
pub mod command;
pub mod error;
mod liveness;
pub mod mac;
mod meta;
pub mod reply;
pub mod token;

mod keys;
mod kinds;

pub mod access;
pub mod clock;
mod denial;
mod expiry;
mod family;
pub mod feed;
pub mod level;
mod record;
mod request;
mod revocation;
mod roots;
mod session;
pub mod signal;
pub mod stream;
mod subject_index;
mod suspension;
mod tenant;
mod turn;

pub mod audit;
pub mod identity;
pub mod issuer;
pub mod keyspace;
mod lease;
pub mod member_name;
pub mod oauth_client;
mod shuffle;
pub mod status_list;
pub mod tracked;
mod transact;

pub mod backup;
mod clock_correction;
pub mod rows;
pub mod subject;
mod sweep;

pub mod login_counter;
pub mod machine;
pub mod read;
