//! The server: a node of the cluster and its client port.
//!
//! ```text
//!  connections ─▶ service ─▶ dispatcher ─▶ node (jeton-raft)
//!                    ▲            │             │
//!                    │            ▼             │
//!                    └───── response queue ◀────┘    pending operations and ready answers
//! ```
//!
//! The same port serves HTTP: [`metrics`], probes, OAuth and JSON (`http.rs`), and the Redis
//! protocol (`redis.rs`).
//!
//! [`Config`] configures an [`App`], which is built, run and drained. This crate never contains
//! rules of the state machine, bytes on disk or the peers' protocol.

mod access;
mod address;
mod admission;
mod api;
mod app;
mod audit;
mod backups;
mod budget;
mod caep;
mod calling;
mod certificates;
mod clock;
pub mod config;
mod connection_limit;
mod connections;
mod deadline;
mod descriptors;
mod dispatcher;
pub mod events;
mod failures;
mod feed;
mod gate;
mod grpc_frames;
mod guesses;
mod health;
mod history;
mod http;
mod key_cache;
mod limits;
mod lock_waiters;
pub mod logging;
mod login_counts;
mod memory;
pub mod metrics;
mod minting;
mod node_events;
pub mod offline;
pub mod passphrase;
mod pending;
mod port;
mod proxies;
mod random;
mod reads;
mod redis;
mod refusals;
mod relay;
mod request_room;
mod reread;
mod response_queue;
mod responses;
mod revocations;
mod routes;
mod service;
mod services;
mod shares;
mod signals;
mod spans;
mod start_error;
mod state;
pub mod text;
mod threads;
mod token_keys;
mod traced_calls;
mod traces;
mod troubles;
mod unread;

pub use app::{App, RunError, TAKEN_ANEW};
pub use config::Config;
#[doc(hidden)]
pub use http::fuzzing;
pub use http::{Comments, openapi};
pub use jeton_tls::waiting;
pub use start_error::StartError;
pub use token_keys::KeysError;
