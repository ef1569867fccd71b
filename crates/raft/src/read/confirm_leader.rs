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

/// A member that can be asked for its vote.
struct Voter<'a> {
    node: NodeId,
    member: &'a Member,
    answer_time: Duration,
}

impl Reads {
    /// The state of this leadership; `None` if this node does not lead.
    pub(super) async fn leading(&self) -> Option<LeaderState> {
        match self.replica.leading_at_rest() {
            Some(leading) => Some(leading),
            None => self.replica.leading().await,
        }
    }

    /// Returns the index at which to read, and the term. `None` if this node doesn't lead, or no
    /// majority confirms it. The caller gives up at `until`.
    pub(super) async fn confirm_leader(&self, until: Instant) -> Option<LeaderState> {
        let leading = self.leading().await?;
        if self.is_upheld(&leading).await? {
            return Some(leading);
        }
        // Boxed, because it is large and rare.
        Box::pin(self.confirm_by_heartbeats(until)).await
    }

    /// Does the same for members whose release answers only heartbeats. A heartbeat binds the
    /// member that answers it, so a leader that has lost its majority must send none.
    async fn confirm_by_heartbeats(&self, until: Instant) -> Option<LeaderState> {
        let leading = self.replica.leading().await?;
        if !self.replica.has_lease(&leading) {
            return None;
        }
        let led = |answering: &BTreeSet<NodeId>| leading.is_quorum(|node| answering.contains(node));
        let answering = self.replica.followers(&leading, |node| leading.is_voter(node), until, led);
        led(&answering.await).then_some(leading)
    }

    /// Whether a majority has no newer vote. `None`: no majority has confirmed that. `Some(false)`:
    /// a member's release can't answer the question.
    ///
    /// The caller checks the votes of this node and of the leader, and sets the time limit.
    pub(super) async fn is_upheld(&self, leading: &LeaderState) -> Option<bool> {
        let own = self.replica.id();
        let leader = leading.vote.leader_id().node_id;
        let is_known = |node: &NodeId| [own, leader].contains(node);
        if leading.is_quorum(is_known) || own != leader && Fault::UncountedVotes.is_planted() {
            return Some(true);
        }
        let (others, needed) = self.whom_to_ask(leading, is_known);
        let (first, mut later) = others.split_at(needed);
        let asked = Instant::now();
        let slowest = first.last().map(|voter| voter.answer_time);
        let patience = sleep_until(asked + slowest.unwrap_or_default() * 2 + GRACE);
        tokio::pin!(patience);
        let mut upholding = Vec::new();
        let ask = |voter| self.ask(&leading.vote, voter);
        let mut answers: FuturesUnordered<_> = first.iter().map(ask).collect();
        loop {
            let said = tokio::select! {
                biased;
                said = answers.next() => said,
                () = &mut patience, if !later.is_empty() => {
                    for voter in first.iter().filter(|voter| !upholding.contains(&voter.node)) {
                        self.replica.answer_times().silent(voter.node, asked.elapsed());
                    }
                    answers.extend(std::mem::take(&mut later).iter().map(ask));
                    continue;
                }
            };
            match said {
                Some((node, Some(true))) => {
                    if leading.is_quorum(|it| *it == node || is_known(it) || upholding.contains(it))
                    {
                        return Some(true);
                    }
                    upholding.push(node);
                    continue;
                }
                // The others may be down, and this member's answer is as good as theirs.
                Some((_, None)) => return Some(false),
                Some((_, Some(false))) => {}
                None if later.is_empty() => return None,
                None => {}
            }
            answers.extend(std::mem::take(&mut later).iter().map(ask));
        }
    }

    /// The voters whose vote isn't known, the quickest first, and how many of them complete a
    /// majority.
    fn whom_to_ask<'a>(
        &self,
        leading: &'a LeaderState,
        is_known: impl Fn(&NodeId) -> bool,
    ) -> (Vec<Voter<'a>>, usize) {
        let times = self.replica.answer_times();
        let members = leading.membership.membership().nodes();
        let mut others: Vec<_> = members
            .filter(|(node, _)| !is_known(node) && leading.is_voter(**node))
            .map(|(&node, member)| Voter { node, member, answer_time: times.of(node) })
            .collect();
        others.sort_by_key(|voter| voter.answer_time);
        let are_enough = |count: &usize| {
            leading.is_quorum(|node| {
                is_known(node) || others[..*count].iter().any(|it| it.node == *node)
            })
        };
        let needed = (1..others.len()).find(are_enough).unwrap_or(others.len());
        (others, needed)
    }

    /// Asks one member until it answers whether it has no newer vote. `None`: its release can't
    /// answer that.
    async fn ask(&self, vote: &Vote, voter: &Voter<'_>) -> (NodeId, Option<bool>) {
        loop {
            let sent = Instant::now();
            match self.replica.peers().upholds(voter.node, voter.member, vote).await {
                Ok(upholds) => {
                    self.replica.answer_times().answered(voter.node, sent.elapsed());
                    return (voter.node, upholds);
                }
                Err(error) => {
                    tracing::debug!(%error, "a voter was not asked to confirm the leader")
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
