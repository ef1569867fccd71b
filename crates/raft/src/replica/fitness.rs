//! This node's own view of how well it is suited to lead, which it reports to the leader.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jeton_core::planted::PlantedFault;

use super::Replica;
use crate::peer::handler::Candidacy;
use crate::time::backoff::Backoff;

/// How long a node is passed over as leader after its first stall. The cause of a stall, such as
/// lost packets, may not show while the node is a follower.
const STALL_BACKOFF_MIN: Duration = Duration::from_secs(60);
/// The longest time for which a node is passed over, after repeated stalls.
const STALL_BACKOFF_MAX: Duration = Duration::from_secs(3_600);

/// The reasons why this node should not become the leader.
pub(crate) struct LeaderFitness {
    is_sync_stalled: AtomicBool,
    stall_backoff: Backoff,
}

impl Default for LeaderFitness {
    fn default() -> Self {
        let stall_backoff = Backoff::new(STALL_BACKOFF_MIN, STALL_BACKOFF_MAX);
        Self { is_sync_stalled: AtomicBool::new(false), stall_backoff }
    }
}

impl LeaderFitness {
    /// Records whether this node's log has been waiting too long for an fsync.
    pub(crate) fn set_sync_stalled(&self, is_stalled: bool) {
        self.is_sync_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Records that this node gives up the leadership because its log makes no progress.
    pub(crate) fn record_stalled_leadership(&self) {
        // `HastyReturn` is a deliberate bug that tests can enable.
        if !PlantedFault::HastyReturn.is_planted() {
            self.stall_backoff.start();
        }
    }
}

impl Replica {
    /// Returns the data by which this node is ranked as a leader. `ready` is whether it serves.
    pub(crate) fn candidacy(&self, ready: bool) -> Candidacy {
        let mut round_trips = self.peer_table.round_trips();
        round_trips.retain(|link| !self.loses_large_packets(link.node_id));
        Candidacy {
            priority: self.config.leader_priority,
            ready,
            round_trips,
            sync_stalled: self.fitness.is_sync_stalled.load(Ordering::Relaxed),
            backing_off: self.fitness.stall_backoff.is_active(),
            last_log_index: self.log.state().last.unwrap_or(0),
        }
    }
}
