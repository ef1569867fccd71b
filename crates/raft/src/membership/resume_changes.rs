//! Completes the membership changes that a crashed leader left unfinished:
//!
//! - If it crashed between the two steps of a change of voters, the cluster is in joint consensus.
//!   The next leader commits the second step.
//! - If it crashed before a future voter had caught up, that learner still requests promotion in
//!   its health reports. The next leader promotes it.
//! - If it crashed before writing a member's new address, that member keeps introducing itself. The
//!   next leader writes the address to the log.
//!
//! A leader also finishes its own changes whose callers have given up.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::Membership;
use crate::host::worker;
use crate::types::NodeId;
use crate::types::errors::{MembershipError, MembershipResult};
use crate::types::leadership::Leadership;

/// The pause before each attempt to complete an unfinished change.
const RESUME_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for one attempt to complete a membership change. The next check retries.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

impl Membership {
    /// Completes unfinished membership changes while this node is the leader. Also clears
    /// this node's own promotion request once it has become a voter.
    pub(crate) async fn run_resuming(&self) {
        let mut changes = self.replica.watch_leadership();
        let mut reports = self.replica.peer_table().watch_reports();
        loop {
            while !self.has_unfinished_change() {
                tokio::select! {
                    biased;
                    changed = changes.changed() => if changed.is_err() { return },
                    changed = reports.changed() => if changed.is_err() { return },
                }
            }

            sleep(RESUME_CHECK_INTERVAL).await;
            let leadership = self.replica.leadership();
            if self.wants_vote() && self.is_committed_voter() {
                self.withdraw_promotion_request().await;
            }

            if leadership.is_leader() && self.replica.not_serving_reason().is_none() {
                match self.resume_next_change(&leadership).await {
                    // The learner lags, or another change is not committed yet: try again soon.
                    Ok(()) | Err(MembershipError::InProgress | MembershipError::Lagging { .. }) => {
                    }
                    Err(error) => tracing::debug!(%error, "a change of members is unfinished"),
                }
            }
        }
    }

    fn has_unfinished_change(&self) -> bool {
        let leadership = self.replica.leadership();
        let needs_leader = leadership.is_membership_changing()
            || !self.replica.peers().addresses().uncommitted_moves().is_empty()
            || self.learner_to_promote(&leadership).is_some();
        self.wants_vote() || (leadership.is_leader() && needs_leader)
    }

    fn learner_to_promote(&self, leadership: &Leadership) -> Option<NodeId> {
        let mut members = leadership.members.iter().map(|(node, _)| *node);
        members.find(|node| !leadership.is_voter(*node) && self.requests_promotion(*node))
    }

    async fn resume_next_change(&self, leadership: &Leadership) -> MembershipResult<()> {
        // If another task is changing the membership, do nothing. That task completes any
        // interrupted change before it makes its own.
        let Some(_guard) = self.try_lock_changes() else { return Ok(()) };
        let deadline = Instant::now() + STEP_TIMEOUT;

        if leadership.is_membership_changing() {
            self.finish_change(deadline).await?;
            tracing::info!("an interrupted change of members was completed");
            return Ok(());
        }

        let mut new_addresses = self.replica.peers().addresses().uncommitted_moves();
        // Write new addresses only for current members: `SetNodes` would add a removed member
        // again.
        let membership =
            Arc::clone(&self.replica.raft().metrics().borrow_watched().membership_config);
        new_addresses.retain(|node, _| membership.membership().get_node(node).is_some());
        if !new_addresses.is_empty() {
            return self.commit_change(ChangeMembers::SetNodes(new_addresses), deadline).await;
        }

        if let Some(node) = self.learner_to_promote(leadership) {
            self.promote_locked(leadership, node, deadline).await?;
            tracing::info!(node, "a learner has caught up, and is a voter now");
        }
        Ok(())
    }

    /// Returns whether this node is a voter in the committed membership. An uncommitted change may
    /// be lost with its leader.
    fn is_committed_voter(&self) -> bool {
        let metrics = self.replica.raft().metrics();
        let committed_membership =
            Arc::clone(&metrics.borrow_watched().committed_membership_config);
        committed_membership.voter_ids().any(|voter| voter == self.replica.id())
    }

    /// Removes the promotion request from the data directory, once this node is a voter.
    async fn withdraw_promotion_request(&self) {
        self.wants_vote.store(false, Ordering::Release);
        let Some(dir) = self.dir.upgrade() else { return };
        let result = worker::run("jeton-vote", move || dir.set_wants_vote(false)).await;
        if let Ok(Err(error)) = result {
            tracing::debug!(%error, "the request to become a voter was not withdrawn");
        }
    }
}
