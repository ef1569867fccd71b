//! Confirms that this node still leads, which it must know before each linearizable read.
//!
//! A leader can be replaced without noticing. So it asks a majority which vote each has on disk. A
//! later leader needs the vote of one of these members, given after that member had answered. So
//! everything acknowledged before the read began was acknowledged by this leader or an earlier one,
//! and is in its log. This needs no promises and no clocks.
//!
//! Any node may query the votes, in any order. So a follower counts the votes itself while it
//! requests the index from the leader. With three voters, its own vote and the leader's suffice.
//!
//! A node queries only as many members as a quorum needs, fastest first. It sends hedged requests
//! to the remaining members only if the first responses are late.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::planted::Fault;
use tokio::time::{Instant, sleep, sleep_until};

use super::Reads;
use crate::replica::quorum::LeaderState;
use crate::types::{Member, NodeId, Vote};

/// Backoff after a failed vote query.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Margin of the hedge delay, which is otherwise twice the slowest queried member's response time.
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

    /// Confirms leadership with a quorum, and returns the read index and term. Returns `None` if
    /// this node is not the leader or no quorum confirms it. The caller enforces `deadline`.
    pub(super) async fn confirm_leader(&self, until: Instant) -> Option<LeaderState> {
        let leading = self.leading().await?;
        if self.is_upheld(&leading).await? {
            return Some(leading);
        }
        // Boxed, because it is large and rare.
        Box::pin(self.confirm_by_heartbeats(until)).await
    }

    /// Confirms leadership with heartbeats, for members whose release lacks vote queries. A
    /// heartbeat renews the lease at its receiver, so a leader without a quorum must send none.
    async fn confirm_by_heartbeats(&self, until: Instant) -> Option<LeaderState> {
        let leading = self.replica.leading().await?;
        if !self.replica.has_lease(&leading) {
            return None;
        }
        let led = |answering: &BTreeSet<NodeId>| leading.is_quorum(|node| answering.contains(node));
        let answering = self.replica.followers(&leading, |node| leading.is_voter(node), until, led);
        led(&answering.await).then_some(leading)
    }

    /// Checks that a quorum has no newer vote. Returns `None` if no quorum confirms this, and
    /// `Some(false)` if a member's release lacks vote queries.
    ///
    /// The caller checks the votes of this node and of the leader, and applies the timeout.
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
                // Fall back to heartbeats: the others may be down, so the quorum may need this
                // member.
                Some((_, None)) => return Some(false),
                Some((_, Some(false))) => {}
                None if later.is_empty() => return None,
                None => {}
            }
            answers.extend(std::mem::take(&mut later).iter().map(ask));
        }
    }

    /// Returns the voters whose vote is unknown, fastest first, and how many of them complete a
    /// quorum.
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

    /// Queries whether a voter has no newer vote, and retries until it responds. The result is
    /// `None` if its release lacks vote queries.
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
