//! Planned transfers of leadership. The target must be responding: a leader accepts no more writes
//! once it has started a transfer, so an unreachable target would block writes until the next
//! election.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, timeout_at};

use super::decision::best_successor;
use super::situation::{OwnState, Situation};
use crate::read::ReadCoordinator;
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::errors::{MembershipError, MembershipResult};
use crate::types::node_health::NodeHealth;
use crate::write::disk_space::DiskSpace;

/// Timeout of a transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Transfers leadership to another voter: on request, at shutdown, or when this node is unhealthy.
pub(crate) struct LeaderTransfer {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    disk_space: Arc<DiskSpace>,
}

impl LeaderTransfer {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<ReadCoordinator>,
        space: &Arc<DiskSpace>,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            disk_space: Arc::clone(space),
        }
    }

    /// Transfers leadership to the node that an operator has chosen, and waits until it leads.
    pub(crate) async fn choose_leader(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> MembershipResult<()> {
        let current = self.replica.require_leader()?;
        if current.is_voter(node) {
            // Record the operator's choice before the transfer, so that this node's first health
            // report to the new leader contains the choice. The choice applies to the next term, or
            // to the current term if the operator has chosen this node.
            let term = if node == self.replica.id() { current.term } else { current.term + 1 };
            self.replica.chosen_leader().record(node, term);
        }
        self.transfer_leader(node, deadline).await
    }

    /// Transfers leadership to `node`, and waits until it leads.
    async fn transfer_leader(&self, node: NodeId, deadline: Instant) -> MembershipResult<()> {
        let mut leadership = self.replica.watch_leadership();
        let current = self.replica.require_leader()?;
        if node == self.replica.id() {
            return Ok(());
        }
        if !current.is_voter(node) {
            return Err(MembershipError::Unknown(node));
        }

        let timeout = self.replica.config().timers.election_max;
        let responders =
            self.replica.responsive_members(timeout, |responders| responders.contains(&node)).await;
        if !responders.contains(&node) {
            return Err(MembershipError::Unreachable(node));
        }

        // A healthy leader refuses to transfer the leadership to a voter whose disk is full. An
        // unhealthy leader allows the transfer, because it must step down and there may be no
        // better voter.
        let is_healthy = self.replica.health() == NodeHealth::Serving && self.own_state().serves;
        if is_healthy && self.replica.peer_table().disk_full(node) == Some(true) {
            return Err(MembershipError::DiskFull(node));
        }

        let trigger_result = self.replica.raft().trigger().transfer_leader(node).await;
        trigger_result.map_err(MembershipError::refused)?;
        // Writes pause until the successor has the whole log.
        self.replica.progress().follower_waiters.record_waiter();
        let transfer_deadline = deadline.min(Instant::now() + TRANSFER_TIMEOUT);
        let wait_result =
            timeout_at(transfer_deadline, leadership.wait_for(|current| current.follows(node)))
                .await?;
        // The wait fails only if this node is stopping. It then can't know whether `node` took
        // over.
        wait_result.map(drop).map_err(|_| MembershipError::InDoubt)
    }

    /// Returns the [best successor](best_successor) among the voters that respond now.
    pub(crate) async fn transfer_target(&self) -> MembershipResult<NodeId> {
        self.replica.require_leader()?;
        let responders = self.query_voters().await;
        let situation = Situation::new(&self.replica, self.own_state(), &responders);
        best_successor(&situation).ok_or(MembershipError::NoTransferTarget)
    }

    /// Returns the facts for a decision. Only a leader that should step down queries the voters.
    pub(super) async fn situation(&self, own: OwnState) -> Situation {
        let responders =
            if own.should_step_down() { self.query_voters().await } else { BTreeSet::new() };
        Situation::new(&self.replica, own, &responders)
    }

    /// Returns the members that confirm this leader within two heartbeat intervals.
    async fn query_voters(&self) -> BTreeSet<NodeId> {
        let voters = self.replica.leadership().voters();
        let timeout = self.replica.config().timers.heartbeat * 2;
        self.replica.responsive_members(timeout, |responders| responders.is_superset(&voters)).await
    }

    /// Returns the part of this node's state that needs no measuring over time.
    pub(super) fn own_state(&self) -> OwnState {
        let is_disk_full = self.disk_space.is_full();
        OwnState {
            serves: self.replica.is_serving_leader() && !is_disk_full && !self.has_lost_readiness(),
            is_disk_full,
            is_stopping: self.replica.health() == NodeHealth::Stopping,
            ..OwnState::default()
        }
    }

    pub(super) fn has_lost_readiness(&self) -> bool {
        self.reads.has_lost_readiness()
    }

    /// Transfers leadership to the best eligible voter. Does nothing if there is none.
    pub(crate) async fn hand_over(&self) {
        if let Ok(target) = self.transfer_target().await {
            self.hand_over_to(target).await;
        }
    }

    /// Transfers leadership to `target`, without recording it as an operator's choice. Logs a
    /// warning if the transfer fails.
    pub(super) async fn hand_over_to(&self, target: NodeId) {
        if let Err(error) = self.transfer_leader(target, Instant::now() + TRANSFER_TIMEOUT).await {
            tracing::warn!(%error, heir = target, "the leadership transfer failed");
        }
    }

    /// Asks `successor` to start an election at once. This is for a leader that can't commit, whose
    /// normal transfer would wait for entries that never arrive.
    pub(super) async fn request_takeover(&self, successor: NodeId) {
        let metrics = self.replica.raft().metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let Some(member) = membership.get_node(&successor) else { return };
        // Only a leader may name its vote in this request.
        if metrics.vote.leader_id().node_id != self.replica.id() {
            return;
        }
        let request = self.replica.peers().request_takeover(successor, member, metrics.vote);
        if let Err(error) = request.await {
            tracing::warn!(%error, heir = successor, "the leadership transfer failed");
        }
    }
}
