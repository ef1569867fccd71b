//! The Jeton server: combines a Raft node with the protocols of the client port.
//!
//! ```text
//!  config ─▶ app ─▶ port ─┬─▶ jeton-server-api ───┐
//!                         ├─▶ jeton-server-oauth ─┼─▶ jeton-server-base ─▶ node (jeton-raft)
//!                         └─▶ jeton-server-redis ─┘
//! ```
//!
//! [`Config`] configures an [`App`], which is built, run and drained. The state machine's rules,
//! the storage formats and the peer protocol belong to other crates.

// The secrets of a node with `keys_dir`.
pub mod keys;

// The server's features. Each has its own settings, and is independent of the other features.
mod backups;
mod certificates;
mod port;
mod process;

// The configuration of all features.
pub mod config;

// Startup errors.
mod start_error;

// Finds what would fail a start, without starting.
pub mod start_check;

// The problems of a running node.
mod former_clusters;
mod health;

// Setting up a protected cluster, and enrolling its members.
pub mod setup;
mod trust;

// The server's lifecycle: startup, serving and graceful shutdown.
mod app;

pub use app::{App, RELOADABLE_SETTINGS, RunError};
pub use backups::{offline, passphrase};
pub use config::Config;
pub use health::restart_check::ConfigLoader;
#[doc(hidden)]
pub use jeton_server_api::http::fuzzing;
pub use jeton_server_api::http::{Comments, openapi};
pub use jeton_server_base::files::text;
pub use jeton_server_base::metrics;
pub use jeton_server_oauth::jwt::verify::KeysError;
pub use jeton_tls::waiting;
pub use process::logging;
pub use start_error::StartError;
