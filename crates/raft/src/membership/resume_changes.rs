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
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use crate::host::worker;
use crate::types::errors::MembersError;
use crate::types::leadership::Leadership;
use crate::write::Engine;

/// How often the leader checks for unfinished changes.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Timeout of a step, after which it is tried again.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's own unfinished change.
pub(crate) struct Unfinished {
    /// This node is a learner that is to vote. Its directory stores that.
    pub(crate) wants_vote: Arc<AtomicBool>,
}

impl Unfinished {
    /// `wants_vote`: whether this node is a learner that is to vote. An offer may change it.
    pub(crate) fn new(wants_vote: Arc<AtomicBool>) -> Self {
        Self { wants_vote }
    }
}

impl Engine {
    pub(crate) async fn run_unfinished(self: Arc<Self>) {
        loop {
            sleep(LOOK_EVERY).await;
            let now = self.leadership();
            if self.unfinished.wants_vote.load(Ordering::Acquire) && self.votes_for_good() {
                self.forget_wish().await;
            }
            if now.leads() && self.not_serving().is_none() {
                match self.finish(&now).await {
                    // The learner lags, or another change is not committed yet: try again soon.
                    Ok(()) | Err(MembersError::InProgress | MembersError::Lagging { .. }) => {}
                    Err(error) => tracing::debug!(%error, "a change of members is unfinished"),
                }
            }
        }
    }

    async fn finish(&self, now: &Leadership) -> Result<(), MembersError> {
        // Another task is changing members, and finishes earlier changes itself.
        let Ok(_turn) = self.progress.levels.members.try_lock() else { return Ok(()) };
        let deadline = Instant::now() + STEP_TIMEOUT;
        if now.is_changing() {
            self.finish_change(deadline).await?;
            tracing::info!("an interrupted change of members was completed");
            return Ok(());
        }
        let mut strayed = self.peers.addresses().strayed();
        // A member that was removed meanwhile would be added again.
        let membership = Arc::clone(&self.raft.metrics().borrow_watched().membership_config);
        strayed.retain(|node, _| membership.membership().get_node(node).is_some());
        if !strayed.is_empty() {
            return self.change(ChangeMembers::SetNodes(strayed), deadline).await;
        }
        let mut learners = now.members.iter().filter(|(node, _)| !now.is_voter(*node));
        let wants_vote = |node| self.liveness.last_report(node, |report| report.wants_vote);
        if let Some((node, _)) = learners.find(|(node, _)| wants_vote(*node) == Some(true)) {
            self.promote_in_turn(now, *node, deadline).await?;
            tracing::info!(node, "a learner has caught up, and is a voter now");
        }
        Ok(())
    }

    /// Whether this node is a voter under every later leader. A change that is not committed yet
    /// may be lost with its leader.
    fn votes_for_good(&self) -> bool {
        let metrics = self.raft.metrics();
        let committed = Arc::clone(&metrics.borrow_watched().committed_membership_config);
        committed.voter_ids().any(|voter| voter == self.id)
    }

    /// This node is a voter now. Its directory no longer has to store that it wants to vote.
    async fn forget_wish(&self) {
        self.unfinished.wants_vote.store(false, Ordering::Release);
        let Some(dir) = self.whereabouts.dir.upgrade() else { return };
        let forgotten = worker::run("jeton-vote", move || dir.want_vote(false)).await;
        if let Ok(Err(error)) = forgotten {
            tracing::debug!(%error, "the request to become a voter was not withdrawn");
        }
    }
}
