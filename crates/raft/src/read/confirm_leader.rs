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
const VOTE_QUERY_BACKOFF: Duration = Duration::from_millis(10);
/// Margin of the hedge delay, which is otherwise twice the slowest queried member's response time.
const HEDGE_DELAY_MARGIN: Duration = Duration::from_millis(1);

/// A member that can be asked for its vote.
struct Voter<'a> {
    node: NodeId,
    member: &'a Member,
    response_time: Duration,
}

impl Reads {
    /// The state of this leadership; `None` if this node does not lead.
    pub(super) async fn leader_state(&self) -> Option<LeaderState> {
        match self.replica.idle_leader_state() {
            Some(leader_state) => Some(leader_state),
            None => self.replica.leader_state().await,
        }
    }

    /// Confirms leadership with a quorum, and returns the read index and term. Returns `None` if
    /// this node is not the leader or no quorum confirms it. The caller enforces `deadline`.
    pub(super) async fn confirm_leader(&self, deadline: Instant) -> Option<LeaderState> {
        let leader_state = self.leader_state().await?;
        if self.confirm_by_votes(&leader_state).await? {
            return Some(leader_state);
        }
        // Boxed, because it is large and rare.
        Box::pin(self.confirm_by_heartbeats(deadline)).await
    }

    /// Confirms leadership with heartbeats, for members whose release lacks vote queries. A
    /// heartbeat renews the lease at its receiver, so a leader without a quorum must send none.
    async fn confirm_by_heartbeats(&self, deadline: Instant) -> Option<LeaderState> {
        let leader_state = self.replica.leader_state().await?;
        if !self.replica.has_lease(&leader_state) {
            return None;
        }
        let has_quorum = |responders: &BTreeSet<NodeId>| {
            leader_state.is_quorum(|node| responders.contains(node))
        };
        let responders = self.replica.followers(
            &leader_state,
            |node| leader_state.is_voter(node),
            deadline,
            has_quorum,
        );
        has_quorum(&responders.await).then_some(leader_state)
    }

    /// Checks that a quorum has no newer vote. Returns `None` if no quorum confirms this, and
    /// `Some(false)` if a member's release lacks vote queries.
    ///
    /// The caller checks the votes of this node and of the leader, and applies the timeout.
    pub(super) async fn confirm_by_votes(&self, leader_state: &LeaderState) -> Option<bool> {
        let local_id = self.replica.id();
        let leader = leader_state.vote.leader_id().node_id;
        let is_known = |node: &NodeId| [local_id, leader].contains(node);
        if leader_state.is_quorum(is_known)
            || local_id != leader && Fault::UncountedVotes.is_planted()
        {
            return Some(true);
        }
        let (others, needed) = self.voters_to_query(leader_state, is_known);
        let (first, mut reserves) = others.split_at(needed);
        let start = Instant::now();
        let slowest = first.last().map(|voter| voter.response_time);
        let hedge_timer = sleep_until(start + slowest.unwrap_or_default() * 2 + HEDGE_DELAY_MARGIN);
        tokio::pin!(hedge_timer);
        let mut confirmed_by = Vec::new();
        let query = |voter| self.query_vote(&leader_state.vote, voter);
        let mut responses: FuturesUnordered<_> = first.iter().map(query).collect();
        loop {
            let response = tokio::select! {
                biased;
                response = responses.next() => response,
                () = &mut hedge_timer, if !reserves.is_empty() => {
                    for voter in first.iter().filter(|voter| !confirmed_by.contains(&voter.node)) {
                        self.replica.response_times().record_timeout(voter.node, start.elapsed());
                    }
                    responses.extend(std::mem::take(&mut reserves).iter().map(query));
                    continue;
                }
            };
            match response {
                Some((node, Some(true))) => {
                    if leader_state
                        .is_quorum(|id| *id == node || is_known(id) || confirmed_by.contains(id))
                    {
                        return Some(true);
                    }
                    confirmed_by.push(node);
                    continue;
                }
                // Fall back to heartbeats: the others may be down, so the quorum may need this
                // member.
                Some((_, None)) => return Some(false),
                Some((_, Some(false))) => {}
                None if reserves.is_empty() => return None,
                None => {}
            }
            responses.extend(std::mem::take(&mut reserves).iter().map(query));
        }
    }

    /// Returns the voters whose vote is unknown, fastest first, and how many of them complete a
    /// quorum.
    fn voters_to_query<'a>(
        &self,
        leader_state: &'a LeaderState,
        is_known: impl Fn(&NodeId) -> bool,
    ) -> (Vec<Voter<'a>>, usize) {
        let times = self.replica.response_times();
        let members = leader_state.membership.membership().nodes();
        let mut others: Vec<_> = members
            .filter(|(node, _)| !is_known(node) && leader_state.is_voter(**node))
            .map(|(&node, member)| Voter { node, member, response_time: times.get(node) })
            .collect();
        others.sort_by_key(|voter| voter.response_time);
        let are_enough = |count: &usize| {
            leader_state.is_quorum(|node| {
                is_known(node) || others[..*count].iter().any(|voter| voter.node == *node)
            })
        };
        let needed = (1..others.len()).find(are_enough).unwrap_or(others.len());
        (others, needed)
    }

    /// Queries whether a voter has no newer vote, and retries until it responds. The result is
    /// `None` if its release lacks vote queries.
    async fn query_vote(&self, vote: &Vote, voter: &Voter<'_>) -> (NodeId, Option<bool>) {
        loop {
            let sent = Instant::now();
            match self.replica.peers().confirms_vote(voter.node, voter.member, vote).await {
                Ok(confirms) => {
                    self.replica.response_times().record_response(voter.node, sent.elapsed());
                    return (voter.node, confirms);
                }
                Err(error) => {
                    tracing::debug!(%error, "a voter was not asked to confirm the leader")
                }
            }
            sleep(VOTE_QUERY_BACKOFF).await;
        }
    }
}
