//! Planned changes of leadership. Leadership goes only to a node that answers at this moment. A
//! leader that has named its successor accepts no more writes, so an unreachable successor would
//! cost an election.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::config::millis;
use crate::types::NodeId;
use crate::types::errors::MembersError;
use crate::types::leadership::Health;
use crate::write::Engine;

/// Timeout of a transfer of leadership.
const TRANSFER_WAIT: Duration = Duration::from_secs(2);

impl Engine {
    /// Transfers leadership to `node`, and waits until it leads.
    pub(crate) async fn transfer_leader(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> Result<(), MembersError> {
        let mut leadership = self.leadership.subscribe();
        let now = leadership.borrow_and_update().clone();
        if !now.leads() {
            return Err(self.not_leader());
        }
        if node == self.id {
            return Ok(());
        }
        if !now.is_voter(node) {
            return Err(MembersError::Unknown(node));
        }
        let patience = self.config.timers.election_max;
        if !self.answering(patience, |them| them.contains(&node)).await.contains(&node) {
            return Err(MembersError::Silent(node));
        }
        // A leader that must step down may have no better successor.
        let is_well = *self.health.borrow() == Health::Serving
            && !self.space.is_full()
            && !self.serves_no_more();
        if is_well && self.liveness.disk_full(node) == Some(true) {
            return Err(MembersError::DiskFull(node));
        }
        let asked = self.raft.trigger().transfer_leader(node).await;
        asked.map_err(MembersError::refused)?;
        let until = deadline.min(Instant::now() + TRANSFER_WAIT);
        let taken = timeout_at(until, leadership.wait_for(|now| now.follows(node))).await?;
        // This node is stopping, so it can't see whether the other one took over.
        taken.map(drop).map_err(|_| MembersError::InDoubt)
    }

    /// Returns the best successor: of the voters that answer within two heartbeats, one with free
    /// space if possible, and then the one that lacks the fewest entries. Its clock must be
    /// correct, and its disk must have room unless this node's is full as well. A stopping node
    /// ignores both: a leader with a broken clock is better than none, since its stamps come from a
    /// majority.
    pub(crate) async fn heir(&self) -> Result<NodeId, MembersError> {
        let leadership = self.leadership();
        if !leadership.leads() {
            return Err(self.not_leader());
        }
        let voters = leadership.voters();
        let patience = self.config.timers.heartbeat * 2;
        let answering = self.answering(patience, |them| them.is_superset(&voters)).await;
        let skew_max = millis(self.config.clock_skew_max);
        let stopping = *self.health.borrow() == Health::Stopping;
        let has_room = |node: NodeId| self.liveness.disk_full(node) == Some(false);
        let fit = |node: NodeId| {
            let skew = self.stamps.skew(node);
            skew.is_some_and(|ms| ms.unsigned_abs() <= skew_max)
                && (has_room(node) || !self.space.is_full())
        };
        let others = voters.intersection(&answering).copied().filter(|node| *node != self.id);
        let lacks = |node: &NodeId| (!has_room(*node), self.lag(*node).unwrap_or(u64::MAX));
        let heir = others.filter(|node| stopping || fit(*node)).min_by_key(lacks);
        heir.ok_or(MembersError::NoHeir)
    }

    /// Transfers leadership to a successor, if there is one.
    pub(crate) async fn hand_over(&self) {
        let Ok(heir) = self.heir().await else { return };
        if let Err(error) = self.transfer_leader(heir, Instant::now() + TRANSFER_WAIT).await {
            tracing::warn!(%error, heir, "leadership was not taken over");
        }
    }
}
