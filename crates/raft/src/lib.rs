//! Consensus for Jeton. A [`Node`] accepts commands, replicates them, applies them in the same
//! order on every node, and finds points at which reads are safe.
//!
//! Only this crate uses openraft. `types` defines its generic types with our parameters, and
//! nothing public here is generic.
//!
//! ```text
//!  submit ─► engine ─► queue ─► batcher ─► openraft ─► log_store ─► jeton_storage::log
//!              │         ▲  └──► forwarding ═ peers ═► the leader's queue
//!              └► reads ◄┘                     openraft ─► state_machine ─► jeton_core::machine
//!  upkeep: clock reports, digests, sweeps, bases           └─► jeton_storage::state
//!  member_names: which certificate identifies which member
//!  leases: ends of leases · levels: what all members can read and apply
//!  liveness: reachable members · problem: decides what is wrong, for all interfaces
//!  clock, cluster_clock: the stamps of entries · clock_jumps: how a wrong jump is reverted
//!  suspects: names a command that stops the node · skipped: commands that an operator gave up
//! ```
//!
//! This crate must never judge a command itself: only `jeton_core` knows what commands mean.

#![forbid(unsafe_code)]

mod answering;
mod applier;
mod apply_speed;
mod backup;
mod batcher;
pub mod bootstrap;
mod clock;
mod clock_jumps;
mod cluster_clock;
mod command_id;
mod command_queue;
mod config;
mod confirming;
mod digests;
mod durations;
mod engine;
mod errors;
mod failover;
mod forwarding;
#[doc(hidden)]
pub mod fuzzing;
mod heartbeats;
pub mod inspect;
mod leadership;
mod leases;
mod levels;
mod liveness;
mod log_store;
mod member_names;
mod members;
mod node;
pub mod offline;
mod pacing;
pub mod peer;
mod peer_seam;
mod problem;
mod progress;
mod reads;
mod relayed;
pub mod resolver;
mod revocations;
mod skipped;
mod snapshot;
mod space;
mod stalls;
mod start;
mod state_machine;
mod status;
#[cfg(test)]
mod storage_suite;
mod stores;
mod strangers;
mod succession;
mod suspects;
mod timeline;
mod troubles;
mod types;
mod unfinished;
mod upkeep;
mod whereabouts;
mod worker;

pub use backup::{Backup, pieces};
pub use clock::{Clock, SystemClock};
pub use command_id::{CommandId, CommandSummary, NoCommandId};
pub use command_queue::ReplySink;
pub use config::{Incoming, NodeConfig, Seams, Timers};
pub use durations::Durations;
pub use engine::Stages;
pub use errors::{DISK_FULL_PAUSE, MembersError, ProposeError, ReadError, StartError};
pub use leadership::Health;
pub use node::{Node, Starting};
pub use pacing::{RecentTenants, WorkDebt, timed_work};
pub use problem::{Problem, Severity};
pub use reads::{Consistency, ReadPoint};
pub use relayed::AnswersOthers;
pub use start::has_place;
pub use state_machine::EventSink;
pub use status::{MemberStatus, Status};
pub use timeline::EntryTimes;
pub use troubles::{Trouble, TroubleKind};
pub use types::{Member, NodeId};
