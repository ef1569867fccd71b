//! What every protocol of the client port needs: who a caller is, whether it is admitted, and the
//! node behind it.
//!
//! ```text
//!  a protocol ─▶ access::Caller ─▶ admission ─▶ Permit ─▶ node (jeton-raft)
//!      │                                          ▲
//!      └─ with operations of the API ─▶ operations::dispatcher
//! ```
//!
//! A protocol gets [`services::Services`], and the dispatcher if it speaks in operations. This
//! crate serves no request itself, and knows no setting's name. The modules stand in layers: each
//! uses only those above it in this file.

// Files and calls, whoever needs them.
pub mod calls;
pub mod files;
pub mod http_client;

// What callers use of this node.
pub mod resources;

// What is known of connections, traces and logins.
pub mod connections;
pub mod logins;
pub mod traces;

// Everything above, in numbers.
pub mod metrics;

// What callers did, and how much they may ask.
pub mod audit;
pub mod limits;

// Who a caller is, and what it may do.
pub mod access;

// The one decision on each call.
pub mod admission;

// What a protocol gets.
pub mod services;

// The operations of the API, from their message to their answer.
pub mod operations;
