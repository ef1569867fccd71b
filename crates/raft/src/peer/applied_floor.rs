//! Keeps a node whose disk has lost the end of its log from electing a log that is as short.
//!
//! Raft compares a candidate's log with the voter's. If the voter's log has lost synced entries,
//! that is not enough: a candidate that lacks them too could win. So a node also remembers
//! [how far it has applied](crate::store::applied_file), and supports no candidate whose log ends
//! earlier, including itself.
//!
//! With sound disks, this rule stops no winner: applied entries are committed, and every winner has
//! all committed entries.

use jeton_core::planted::PlantedFault;

use crate::types::VoteRequest;

/// The highest log index that this node had applied before it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct AppliedFloor(pub(crate) u64);

/// A candidate's log lacks entries that this node has applied.
#[derive(Debug, thiserror::Error)]
#[error(
    "the candidate's log ends at entry {last_index}, but entry {applied_index} was applied: start \
     the other members. If none has that entry, disks have lost synced writes: use `jeton recover`"
)]
pub(super) struct ShortLog {
    last_index: u64,
    applied_index: u64,
}

impl From<ShortLog> for tonic::Status {
    fn from(short_log: ShortLog) -> Self {
        Self::failed_precondition(short_log.to_string())
    }
}

impl AppliedFloor {
    /// Fails if the log of the candidate that sends `request` ends below this floor.
    pub(super) fn check(self, request: &VoteRequest) -> Result<(), ShortLog> {
        let last_index = request.last_log_id.map_or(0, |id| id.index());
        if last_index >= self.0 || PlantedFault::ShortenedLog.is_planted() {
            return Ok(());
        }
        Err(ShortLog { last_index, applied_index: self.0 })
    }
}
