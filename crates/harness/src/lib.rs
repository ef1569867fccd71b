//! Black-box tests for Jeton: real node processes, workloads that record what callers saw, and a
//! check of these records.
//!
//! It uses nodes as any program would, through `jeton-client` and signals. It never links the
//! server, so its results apply to the real binary. [`chaos`] uses all of it at once, under attack.
//!
//! ```text
//!   process ── cluster ──┐
//!                        ├── workload ── recorder ── history ─┐
//!   client  ─────────────┘                                    ├── verdict
//!                                    survey (every node) ─────┘
//! ```

#![forbid(unsafe_code)]

// What the machine provides.
pub mod caller;
pub mod distances;
pub mod footprint;
pub mod pki;
pub mod ports;
pub mod process;
pub mod scratch;
pub mod tick;

// What callers saw and whether it was correct.
pub mod check;
pub mod history;
pub mod linear;
pub mod recorder;

pub mod cluster;
pub mod survey;

// What callers do.
pub mod checked_login;
pub mod outage_logins;
pub mod plays;
pub mod redis_apps;
mod redis_caller;
pub mod web_apps;
pub mod workload;

pub mod chaos;
