//! Confirms that this node still leads, which it must know before each linearizable read.
//!
//! A leader can be replaced without noticing. So it asks a majority which vote each has on disk. A
//! later leader needs the vote of one of these members, given after that member had answered. So
//! everything acknowledged before the read began was acknowledged by this leader or an earlier one,
//! and is in its log. This needs no promises and no clocks.
//!
//! It doesn't matter who asks, or in which order. So a follower counts the votes itself, while it
//! asks the leader for the index. With three voters, its own vote and the leader's are enough.
//!
//! A node asks only as many members as it needs, the quickest first. It asks the others only if
//! those keep the reader waiting.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::planted::Fault;
use tokio::time::{Instant, sleep, sleep_until};

use super::Reads;
use crate::replica::quorum::LeaderState;
use crate::types::{Member, NodeId, Vote};

/// Pause before a member is asked again after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The others are asked after twice the time that the slowest of the asked members took last, plus
/// this.
const GRACE: Duration = Duration::from_millis(1);

impl Reads {
    /// The state of this leadership; `None` if this node does not lead.
    pub(super) async fn leading(&self) -> Option<LeaderState> {
        match self.replica.leading_at_rest() {
            Some(leading) => Some(leading),
            None => self.replica.leading().await,
        }
    }

    /// Returns the index at which to read, and the term. `None` if this node doesn't lead, or no
    /// majority confirms it before the deadline.
    pub(super) async fn confirm_leader(&self, until: Instant) -> Option<LeaderState> {
        let leading = self.leading().await?;
        if self.is_upheld(&leading, until).await? {
            return Some(leading);
        }
        // Some members run a release that answers only heartbeats. A heartbeat binds the member
        // that answers it, so a leader that has lost its majority must send none.
        let leading = self.replica.leading().await?;
        if !self.replica.has_lease(&leading) {
            return None;
        }
        let led = |answering: &BTreeSet<NodeId>| leading.is_quorum(answering);
        let answering = self.replica.followers(&leading, |node| leading.is_voter(node), until, led);
        led(&answering.await).then_some(leading)
    }

    /// Whether a majority has no newer vote. `None`: no majority has confirmed that. `Some(false)`:
    /// a member's release can't answer the question.
    ///
    /// The caller checks the votes of this node and of the leader.
    pub(super) async fn is_upheld(&self, leading: &LeaderState, until: Instant) -> Option<bool> {
        let mut upholding = BTreeSet::from([self.replica.id(), leading.vote.leader_id().node_id]);
        if leading.is_quorum(&upholding)
            || upholding.len() > 1 && Fault::UncountedVotes.is_planted()
        {
            return Some(true);
        }
        let (first, mut later) = self.whom_to_ask(leading, upholding.clone());
        let asked = Instant::now();
        let slowest = first.iter().map(|(node, _)| self.replica.answer_times().of(*node)).max();
        let patience = sleep_until(asked + slowest.unwrap_or_default() * 2 + GRACE);
        tokio::pin!(patience);
        let mut silent: BTreeSet<NodeId> = first.iter().map(|(node, _)| *node).collect();
        let ask = |(node, member)| async move {
            (node, self.ask(&leading.vote, node, member, until).await)
        };
        let mut answers: FuturesUnordered<_> = first.into_iter().map(ask).collect();
        loop {
            let said = tokio::select! {
                biased;
                said = answers.next() => said,
                () = &mut patience, if !later.is_empty() => {
                    let times = self.replica.answer_times();
                    silent.iter().for_each(|node| times.silent(*node, asked.elapsed()));
                    answers.extend(later.drain(..).map(ask));
                    continue;
                }
            };
            match said {
                Some((node, Some(true))) => {
                    silent.remove(&node);
                    upholding.insert(node);
                    if leading.is_quorum(&upholding) {
                        return Some(true);
                    }
                    continue;
                }
                // The others may be down, and this member's answer is as good as theirs.
                Some((_, None)) => return Some(false),
                Some((_, Some(false))) => {}
                None if later.is_empty() => return None,
                None => {}
            }
            answers.extend(later.drain(..).map(ask));
        }
    }

    /// The other voters in two groups: as few of the quickest as make a majority with those that
    /// `would` uphold the leader, and the rest.
    #[allow(clippy::type_complexity)]
    fn whom_to_ask(
        &self,
        leading: &LeaderState,
        mut would: BTreeSet<NodeId>,
    ) -> (Vec<(NodeId, Member)>, Vec<(NodeId, Member)>) {
        let members = leading.membership.membership().nodes();
        let voters = members.filter(|(node, _)| !would.contains(node) && leading.is_voter(**node));
        let mut others: Vec<_> = voters.map(|(node, member)| (*node, member.clone())).collect();
        others.sort_by_key(|(node, _)| self.replica.answer_times().of(*node));

        let needed = others.iter().take_while(|(node, _)| {
            let lacking = !leading.is_quorum(&would);
            would.insert(*node);
            lacking
        });
        let needed = needed.count();
        let later = others.split_off(needed);
        (others, later)
    }

    /// Asks one member until it answers whether it has no newer vote. `None`: its release can't
    /// answer that.
    async fn ask(&self, vote: &Vote, node: NodeId, member: Member, until: Instant) -> Option<bool> {
        loop {
            let sent = Instant::now();
            match self.replica.peers().upholds(node, &member, vote, until).await {
                Ok(upholds) => {
                    self.replica.answer_times().answered(node, sent.elapsed());
                    return upholds;
                }
                Err(error) => {
                    tracing::debug!(%error, "a voter was not asked to confirm the leader")
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
