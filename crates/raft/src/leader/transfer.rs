//! Planned changes of leadership. Leadership goes only to a node that currently responds. A
//! leader that has named its successor accepts no more writes, so an unreachable successor would
//! cost an election.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::millis;
use tokio::time::{Instant, timeout_at};

use crate::health::reports::REPORT_EVERY;
use crate::read::Reads;
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::errors::{MembersError, MembersResult};
use crate::types::node_health::Health;
use crate::write::disk_space::DiskSpace;

/// Timeout of a transfer of leadership.
const TRANSFER_WAIT: Duration = Duration::from_secs(2);
/// Maximum lag of a successor, in entries. A voter that lags more might not take over in time.
pub(super) const LAG_MAX: u64 = 256;

/// Transfers leadership to another voter: on request, at shutdown, or when this node is unhealthy.
pub(crate) struct LeaderTransfer {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    space: Arc<DiskSpace>,
}

impl LeaderTransfer {
    pub(crate) fn new(replica: &Arc<Replica>, reads: &Arc<Reads>, space: &Arc<DiskSpace>) -> Self {
        Self { replica: Arc::clone(replica), reads: Arc::clone(reads), space: Arc::clone(space) }
    }

    /// Transfers leadership to the node that an operator has chosen, and waits until it leads.
    pub(crate) async fn choose_leader(&self, node: NodeId, deadline: Instant) -> MembersResult<()> {
        let now = self.replica.require_leader()?;
        if now.is_voter(node) {
            // Record the choice first, so that the first report to the new leader contains it.
            self.replica.chosen().note(node, now.term + u64::from(node != self.replica.id()));
        }
        self.transfer_leader(node, deadline).await
    }

    /// Transfers leadership to `node`, and waits until it leads.
    async fn transfer_leader(&self, node: NodeId, deadline: Instant) -> MembersResult<()> {
        let mut leadership = self.replica.watch_leadership();
        let now = self.replica.require_leader()?;
        if node == self.replica.id() {
            return Ok(());
        }
        if !now.is_voter(node) {
            return Err(MembersError::Unknown(node));
        }
        let patience = self.replica.config().timers.election_max;
        if !self.replica.answering(patience, |them| them.contains(&node)).await.contains(&node) {
            return Err(MembersError::Silent(node));
        }
        // A leader that must step down may have no better successor.
        let is_well = self.replica.health() == Health::Serving
            && !self.space.is_full()
            && !self.reads.serves_no_more();
        if is_well && self.replica.liveness().disk_full(node) == Some(true) {
            return Err(MembersError::DiskFull(node));
        }
        let asked = self.replica.raft().trigger().transfer_leader(node).await;
        asked.map_err(MembersError::refused)?;
        let until = deadline.min(Instant::now() + TRANSFER_WAIT);
        let taken = timeout_at(until, leadership.wait_for(|now| now.follows(node))).await?;
        // This node is stopping, so it can't see whether the other one took over.
        taken.map(drop).map_err(|_| MembersError::InDoubt)
    }

    /// Returns the best successor among the voters that respond within two heartbeats. Prefers free
    /// disk space, then the best rank, then the smallest lag. The successor's clock must be correct
    /// and, if this node's disk is full, the successor must have free space. A stopping node
    /// ignores both conditions: a leader with a skewed clock is better than none, since its
    /// timestamps come from a majority.
    pub(crate) async fn transfer_target(&self) -> MembersResult<NodeId> {
        let voters = self.replica.require_leader()?.voters();
        let patience = self.replica.config().timers.heartbeat * 2;
        let answering = self.replica.answering(patience, |them| them.is_superset(&voters)).await;
        let own = self.replica.id();
        let skew_max = millis(self.replica.config().clock_skew_max);
        let stopping = self.replica.health() == Health::Stopping;
        let has_room = |node: NodeId| self.replica.liveness().disk_full(node) == Some(false);
        let fit = |node: NodeId| {
            let skew = self.replica.stamps().skew(node);
            skew.is_some_and(|ms| ms.unsigned_abs() <= skew_max)
                && (has_room(node) || !self.space.is_full())
        };
        let others = voters.intersection(&answering).copied().filter(|node| *node != own);
        let candidates = self.replica.candidates().without(own);
        let lacks = |node: &NodeId| {
            let lag = self.replica.lag(*node).unwrap_or(u64::MAX);
            (!has_room(*node), lag > LAG_MAX, candidates.rank(*node), lag)
        };
        others.filter(|node| stopping || fit(*node)).min_by_key(lacks).ok_or(MembersError::NoHeir)
    }

    /// Transfers leadership to a successor, if there is one.
    pub(crate) async fn hand_over(&self) {
        if let Ok(target) = self.transfer_target().await {
            self.hand_over_to(target).await;
        }
    }

    /// Transfers leadership to a successor that the cluster has chosen.
    pub(super) async fn hand_over_to(&self, target: NodeId) {
        if let Err(error) = self.transfer_leader(target, Instant::now() + TRANSFER_WAIT).await {
            tracing::warn!(%error, heir = target, "leadership was not taken over");
        }
    }

    /// Hands leadership over if this node may not lead (clock skewed, fenced), or can't do a
    /// leader's work: its disk is full, or it can't apply committed entries in time.
    pub(crate) async fn run_stepping_down(&self) {
        let mut leadership = self.replica.watch_leadership();
        let mut health = self.replica.watch_health();
        let patience = self.replica.config().timers.patience();
        // The latest term in which this node has led, and when that leadership began.
        let mut led = (0, Instant::now());
        loop {
            let (leads, term) = {
                let now = leadership.borrow_and_update();
                (now.leads(), now.term)
            };
            if leads && led.0 != term {
                led = (term, Instant::now());
            }
            // Ignore health findings from before the election: no node could serve then, and the
            // previous leader measured the clock skew.
            let leads_for = led.1.elapsed();
            let unfit = match *health.borrow_and_update() {
                Health::Fenced(_) => true,
                Health::ClockSkewed { .. } => leads_for >= REPORT_EVERY,
                _ => leads_for >= patience && self.reads.serves_no_more(),
            };
            if leads && (unfit || self.space.is_full()) {
                self.hand_over().await;
            }
            tokio::select! {
                biased;
                changed = health.changed() => if changed.is_err() { return },
                changed = leadership.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(REPORT_EVERY) => {}
            }
        }
    }
}
