//! Infrastructure shared by all protocols of the client port: authentication, admission control,
//! and access to the node.
//!
//! ```text
//!  a protocol ─▶ access::Caller ─▶ admission ─▶ Permit ─▶ node (jeton-raft)
//!      │                                          ▲
//!      └─ with operations of the API ─▶ operations::dispatcher
//! ```
//!
//! Each protocol is given [`services::Services`], and the dispatcher if it executes API operations.
//! This crate serves no request itself, and doesn't read the node's settings. Its modules are
//! layered: a module uses only the modules that are declared above it in this file.

// Call handling, file reading and outgoing HTTP.
pub mod calls;
pub mod files;
pub mod http_client;

// Resource accounting.
pub mod resources;

// The state of connections, logins and traces.
pub mod connections;
pub mod logins;
pub mod traces;

// Metrics, including those of the modules that are declared above.
pub mod metrics;

// The audit log and rate limits.
pub mod audit;
pub mod limits;

// Authentication and authorization.
pub mod access;

// Admission control.
pub mod admission;

// The services that each protocol uses.
pub mod services;

// Execution of API operations, from request to response.
pub mod operations;
