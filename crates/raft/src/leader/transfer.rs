//! Planned transfers of leadership. The target must be responding: a leader accepts no more writes
//! once it has started a transfer, so an unreachable target would block writes until the next
//! election.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jeton_core::ids::millis;
use tokio::time::{Instant, timeout_at};

use crate::health::reports::REPORT_INTERVAL;
use crate::read::ReadCoordinator;
use crate::replica::Replica;
use crate::time::backoff::Backoff;
use crate::types::NodeId;
use crate::types::errors::{MembershipError, MembershipResult};
use crate::types::node_health::NodeHealth;
use crate::write::disk_space::DiskSpace;

/// Timeout of a transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum replication lag, in entries, of a voter that is to become the leader. A voter that
/// lags more might not catch up before the transfer times out.
pub(super) const SUCCESSOR_LAG_MAX: u64 = 256;
/// The longest pause between two attempts of an unfit leader to step down.
const STEP_DOWN_BACKOFF_MAX: Duration = Duration::from_secs(16);

/// Transfers leadership to another voter: on request, at shutdown, or when this node is unhealthy.
pub(crate) struct LeaderTransfer {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    disk_space: Arc<DiskSpace>,
    /// Keeps the leadership from swinging if stepping down fails, or the successor is unfit too.
    pub(super) step_down_backoff: Backoff,
    /// Set while this leader's entries reach no majority. A normal transfer would then fail, so
    /// stepping down is left to [`super::stalled_log`].
    pub(super) is_commit_stalled: AtomicBool,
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
            step_down_backoff: Backoff::new(REPORT_INTERVAL, STEP_DOWN_BACKOFF_MAX),
            is_commit_stalled: AtomicBool::new(false),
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
        let is_healthy = self.replica.health() == NodeHealth::Serving
            && !self.disk_space.is_full()
            && !self.reads.has_lost_readiness();
        if is_healthy && self.replica.liveness().disk_full(node) == Some(true) {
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

    /// Returns the best voter to take over the leadership, among those that respond within two
    /// heartbeat intervals. Prefers voters with free disk space, then those that lag by at most
    /// [`SUCCESSOR_LAG_MAX`] entries, then those that are ready, then those that
    /// [rank](crate::replica::candidates) best, then those with the smallest replication lag.
    ///
    /// A voter qualifies only if its clock is correct. If this node's disk is full, the voter must
    /// also have free space. Neither condition applies if this node is shutting down: a leader with
    /// a skewed clock is better than no leader, because timestamps are derived from a majority's
    /// clocks.
    pub(crate) async fn transfer_target(&self) -> MembershipResult<NodeId> {
        let voters = self.replica.require_leader()?.voters();
        let timeout = self.replica.config().timers.heartbeat * 2;
        let responsive = self
            .replica
            .responsive_members(timeout, |responders| responders.is_superset(&voters))
            .await;

        let own_id = self.replica.id();
        let skew_max = millis(self.replica.config().clock_skew_max);
        let is_stopping = self.replica.health() == NodeHealth::Stopping;
        let has_space = |node: NodeId| self.replica.liveness().disk_full(node) == Some(false);
        let is_eligible = |node: NodeId| {
            let skew = self.replica.timestamp_source().skew(node);
            skew.is_some_and(|ms| ms.unsigned_abs() <= skew_max)
                && (has_space(node) || !self.disk_space.is_full())
        };

        let other_voters = voters.intersection(&responsive).copied().filter(|node| *node != own_id);
        let candidates = self.replica.candidates().without(own_id);
        let sort_key = |node: &NodeId| {
            let lag = self.replica.lag(*node).unwrap_or(u64::MAX);
            let is_ready = candidates.is_ready(*node);
            // The smallest key wins, and `false` sorts before `true`.
            (!has_space(*node), lag > SUCCESSOR_LAG_MAX, !is_ready, candidates.rank(*node), lag)
        };
        other_voters
            .filter(|node| is_stopping || is_eligible(*node))
            .min_by_key(sort_key)
            .ok_or(MembershipError::NoTransferTarget)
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

    /// Transfers the leadership of this unfit node to the best eligible voter, with backoff.
    async fn step_down(&self) {
        if self.step_down_backoff.is_active() || self.is_commit_stalled.load(Ordering::Relaxed) {
            return;
        }
        let Ok(target) = self.transfer_target().await else { return };

        // A leader with a skewed clock still serves, so it stays if its successor would cut a
        // voter off.
        let still_serves = self.replica.is_serving_leader()
            && !self.disk_space.is_full()
            && !self.reads.has_lost_readiness();
        let candidates = self.replica.candidates();
        if still_serves && candidates.reach(target) < candidates.reach(self.replica.id()) {
            return;
        }
        self.step_down_backoff.start();
        self.hand_over_to(target).await;
    }

    /// Transfers leadership away whenever this node leads but is unfit: its clock is skewed, its
    /// state differs from the majority's, its disk is full, or it can't apply committed entries in
    /// time.
    pub(crate) async fn run_stepping_down(&self) {
        let mut leadership = self.replica.watch_leadership();
        let mut health = self.replica.watch_health();
        let timeout = self.replica.config().timers.readiness_timeout();
        // The latest term in which this node has led, and when that leadership began.
        let mut leader_term = 0;
        let mut leader_since = Instant::now();
        loop {
            let (is_leader, term) = {
                let current = leadership.borrow_and_update();
                (current.is_leader(), current.term)
            };
            if is_leader && leader_term != term {
                leader_term = term;
                leader_since = Instant::now();
            }

            // Wait a while after the election before treating this leader as unhealthy, because its
            // health data is outdated at first. No node was ready during the election, and the last
            // clock skew was measured by the previous leader.
            let time_as_leader = leader_since.elapsed();
            let is_unhealthy = match *health.borrow_and_update() {
                NodeHealth::Fenced(_) => true,
                NodeHealth::ClockSkewed { .. } => time_as_leader >= REPORT_INTERVAL,
                _ => time_as_leader >= timeout && self.reads.has_lost_readiness(),
            };
            if is_leader && (is_unhealthy || self.disk_space.is_full()) {
                self.step_down().await;
            }

            tokio::select! {
                biased;
                changed = health.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(REPORT_INTERVAL) => {}
            }
        }
    }
}
