//! Black-box tests for Jeton: workloads that record a history of their calls to real nodes, and
//! checkers for that history.
//!
//! The harness drives nodes as any program would, through `jeton-client` and signals. It never
//! links the server, so its results apply to the real binary. [`chaos`] combines all parts with
//! fault injection.
//!
//! ```text
//!   jeton-nodes ─────────┐
//!                        ├── workload ── recorder ── history ─┐
//!   client  ─────────────┘                                    ├── verdict
//!                                    survey (every node) ─────┘
//! ```

#![forbid(unsafe_code)]

// Infrastructure.
pub mod caller;
pub mod tick;

// Recording and checking histories.
pub mod check;
pub mod history;
pub mod invariant;
pub mod linear;
pub mod recorder;

pub mod survey;

// Workloads.
pub mod availability;
pub mod checked_login;
pub mod outage_logins;
pub mod plays;
pub mod redis_apps;
mod redis_caller;
pub mod web_apps;
pub mod workload;

pub mod chaos;
