//! The log and the state machine as openraft uses them, on top of `jeton_storage`.

pub(crate) mod applied_file;
pub(crate) mod applier;
pub(crate) mod apply_watch;
pub(crate) mod awaited_replies;
pub(crate) mod examination;
pub(crate) mod follower_waiters;
pub(crate) mod levels;
pub(crate) mod local_check_state;
pub(crate) mod log_store;
mod prefetcher;
pub(crate) mod progress;
pub(crate) mod skipped_commands;
mod slow_entries;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
pub(crate) mod step_limits;
pub(crate) mod stores;
#[cfg(test)]
mod tests;
pub(crate) mod timeline;

use crate::types::{LeaderId, RaftMembership, TypeConfig};

/// The openraft instance, with Jeton's types and state machine.
pub type Raft = openraft::Raft<TypeConfig, state_machine::StateMachine>;

/// A Raft snapshot: a base file, which holds the whole state, with the last log id and the
/// membership that it contains.
pub type Snapshot = openraft::Snapshot<LeaderId, RaftMembership, snapshot::SnapshotFile>;
pub(crate) mod older_cluster;
