//! Consensus for Jeton. A [`Node`] accepts commands, replicates them with Raft, and applies them in
//! the same order on every node. It also determines when the local state is fresh enough for a
//! read.
//!
//! Only this crate uses openraft. `types` defines its generic types with our parameters, and
//! nothing public here is generic.
//!
//! ```text
//!  submit ─► write ─► command_queue ─► batcher ─► openraft ─► log_store ─► jeton_storage::log
//!              │        ▲   └─► forwarding ═ peer ═► the leader's queue
//!              └► read ─┘                         openraft ─► state_machine ─► jeton_core::machine
//!                                                                  └─► jeton_storage::state
//! ```
//!
//! The modules below are listed as layers, the lowest first. A module imports only from modules
//! that are listed before it.
//!
//! This crate must never evaluate a command itself: only `jeton_core` knows what commands mean.

#![forbid(unsafe_code)]

// Threads and randomness.
mod host;

// Plain data and errors that all layers share.
mod types;

// The host's clocks and the cluster's clock.
mod time;

// The settings of a node.
mod config;

// The log and the state machine.
mod store;

// The protocol between nodes.
pub mod peer;

// Forming and joining a cluster.
pub mod bootstrap;

// Operations on backups and data directories that need no running node.
pub mod offline;

// The running consensus: log, state, role and health of this node.
mod replica;

// The read path: read indexes and consistency.
mod read;

// The write path: queueing, batching and forwarding commands.
mod write;

// Changes of the membership, and of members' addresses and certificate names.
mod membership;

// Background work: sweeps, lock expiry, level upgrades, log compaction and backups.
mod maintenance;

// Reports between members, the status and its problems.
mod health;

// Failover and transfers of leadership.
mod leader;

// The public node: it assembles the parts, and starts and stops their tasks.
mod node;

pub use config::{NodeConfig, Timers};
pub use health::backlog::Backlog;
pub use health::problem::HealthProblem;
pub use health::status::{MemberStatus, NodeStatus};
pub use jeton_core::health::{ProblemKind, Severity};
pub use jeton_storage::background::OnPanic;
pub use maintenance::backup::{Backup, stream_file};
pub use node::peer_handler::RelayHandler;
pub use node::start::{check_start, is_member_dir};
pub use node::{Node, StartingNode};
#[doc(hidden)]
pub use peer::fuzzing;
pub use read::local_checks::{LocalCheckStatus, LocalChecks, MemberWaits};
pub use read::relay::MemberResponse;
pub use read::{Consistency, ReadPoint};
pub use replica::dependencies::{IncomingPeerConnections, NodeDependencies};
pub use replica::supervisor::Supervisor;
pub use store::state_machine::EventSink;
pub use store::timeline::EntryTimes;
pub use time::clock::{Clock, SystemClock};
pub use time::work::timed_work;
pub use types::alarm::Alarm;
pub use types::command_id::{CommandId, CommandSummary, CommandToSkip, ParseCommandIdError};
pub use types::durations::{DurationHistogram, StageLatencies};
pub use types::errors::{
    DISK_FULL_RETRY_DELAY, MembershipError, ProposeError, ReadError, StartError,
};
pub use types::level_limit::LevelLimit;
pub use types::node_health::NodeHealth;
pub use types::reply_sink::{CommandLocation, ReplySink, ReplyWaiter};
pub use types::{Member, NodeId};
pub use write::pacing::{RecentTenants, WorkDebt};
