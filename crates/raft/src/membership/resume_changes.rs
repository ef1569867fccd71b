//! Finishes the changes of members that a crashed leader has begun:
//!
//! | the leader crashed | what is left | the next leader |
//! |---|---|---|
//! | between two steps of a change of voters | both sets must agree | takes the second step |
//! | before a learner that is to vote had caught up | a learner that reports so | promotes it |
//! | before it had written a member's new address | a member that introduces itself | writes it |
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
use crate::types::errors::{MembersError, MembersResult};
use crate::types::leadership::Leadership;

/// How often the leader checks for unfinished changes.
const RESUME_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a step, after which it is tried again.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

impl Membership {
    /// On the leader, finishes interrupted changes. On a new voter, withdraws its promotion
    /// request.
    pub(crate) async fn run_resuming(&self) {
        loop {
            sleep(RESUME_CHECK_INTERVAL).await;
            let leadership = self.replica.leadership();
            if self.wants_vote() && self.is_committed_voter() {
                self.withdraw_vote_request().await;
            }
            if leadership.is_leader() && self.replica.not_serving_reason().is_none() {
                match self.finish(&leadership).await {
                    // The learner lags, or another change is not committed yet: try again soon.
                    Ok(()) | Err(MembersError::InProgress | MembersError::Lagging { .. }) => {}
                    Err(error) => tracing::debug!(%error, "a change of members is unfinished"),
                }
            }
        }
    }

    async fn finish(&self, leadership: &Leadership) -> MembersResult<()> {
        // Another task is changing members, and finishes earlier changes itself.
        let Some(_guard) = self.try_lock_changes() else { return Ok(()) };
        let deadline = Instant::now() + STEP_TIMEOUT;
        if leadership.is_changing() {
            self.finish_change(deadline).await?;
            tracing::info!("an interrupted change of members was completed");
            return Ok(());
        }
        let mut moved = self.replica.peers().addresses().uncommitted_moves();
        // A member that was removed meanwhile would be added again.
        let membership =
            Arc::clone(&self.replica.raft().metrics().borrow_watched().membership_config);
        moved.retain(|node, _| membership.membership().get_node(node).is_some());
        if !moved.is_empty() {
            return self.change(ChangeMembers::SetNodes(moved), deadline).await;
        }
        let mut learners =
            leadership.members.iter().filter(|(node, _)| !leadership.is_voter(*node));

        if let Some((node, _)) = learners.find(|(node, _)| self.requests_promotion(*node)) {
            self.promote_locked(leadership, *node, deadline).await?;
            tracing::info!(node, "a learner has caught up, and is a voter now");
        }
        Ok(())
    }

    /// Returns whether this node is a voter in the committed membership. An uncommitted change may
    /// be lost with its leader.
    fn is_committed_voter(&self) -> bool {
        let metrics = self.replica.raft().metrics();
        let committed = Arc::clone(&metrics.borrow_watched().committed_membership_config);
        committed.voter_ids().any(|voter| voter == self.replica.id())
    }

    /// Removes the promotion request from the data directory, once this node is a voter.
    async fn withdraw_vote_request(&self) {
        self.wants_vote.store(false, Ordering::Release);
        let Some(dir) = self.dir.upgrade() else { return };
        let withdrawn = worker::run("jeton-vote", move || dir.set_wants_vote(false)).await;
        if let Ok(Err(error)) = withdrawn {
            tracing::debug!(%error, "the request to become a voter was not withdrawn");
        }
    }
}
