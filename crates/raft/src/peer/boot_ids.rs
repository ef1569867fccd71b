//! Keeps old copies of a data directory out of elections.
//!
//! An old copy lacks acknowledged entries, so its vote could elect a leader that lacks them, too.
//! An [introduction](crate::membership::introductions) stops such a copy, but an election can be
//! faster. So a vote request and its response each name the receiver's latest boot id that the
//! sender knows. A receiver that has never had this id neither votes nor counts the vote.

use std::io;

use jeton_core::planted::PlantedFault;
use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::boot_history::BootHistory;
use parking_lot::{Mutex, MutexGuard};

use crate::types::NodeId;

/// The ids of this node's starts, and of the latest known start of each member.
#[derive(Default)]
pub struct BootIds {
    history: Mutex<BootHistory>,
    /// Held while the history is copied and written, so that no older copy replaces a newer one.
    write_lock: Mutex<()>,
}

/// A member knows a start of this node that its data directory doesn't contain.
#[derive(Debug, thiserror::Error)]
#[error("an old copy of a data directory takes no part in elections")]
pub(super) struct OldCopy;

impl From<OldCopy> for tonic::Status {
    fn from(old_copy: OldCopy) -> Self {
        Self::permission_denied(old_copy.to_string())
    }
}

impl BootIds {
    /// `history` must already include the current start.
    pub(crate) fn new(history: BootHistory) -> Self {
        Self { history: Mutex::new(history), write_lock: Mutex::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BootHistory> {
        self.history.lock()
    }

    /// Durably writes the current history to `dir`. Blocks.
    pub(crate) fn write(&self, dir: &DataDir) -> io::Result<()> {
        let _guard = self.write_lock.lock();
        let history = self.lock().clone();
        history.write(dir)
    }

    /// Returns the id of the latest start of `node` that this node knows.
    pub(crate) fn latest_of(&self, node: NodeId) -> Option<u64> {
        self.lock().peers.get(&node).map(|peer| peer.boot_id)
    }

    /// Fails unless this node has had the boot id by which a member knows it.
    pub(super) fn check_own(&self, known_to_member: Option<u64>) -> Result<(), OldCopy> {
        let is_own = known_to_member.is_none_or(|id| self.lock().boot_ids.contains(&id));
        if is_own || PlantedFault::OutdatedVote.is_planted() { Ok(()) } else { Err(OldCopy) }
    }
}
