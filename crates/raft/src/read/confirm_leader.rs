//! Confirms that this node still leads, which it must know before each linearizable read.
//!
//! A leader can be deposed without noticing, so it asks a majority for their persisted votes. If
//! none of them has a newer vote, any later leader needs a vote that one of these members casts
//! after its response. So every write that was acknowledged before the read began was acknowledged
//! by this leader or an earlier one, and is in this leader's log. The argument relies neither on
//! leases nor on clocks.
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
use jeton_core::planted::PlantedFault;
use tokio::time::{Instant, sleep, sleep_until};

use super::ReadCoordinator;
use crate::replica::quorum::LeaderState;
use crate::types::{Member, NodeId, Vote};

/// Backoff after a failed vote query.
const VOTE_QUERY_BACKOFF: Duration = Duration::from_millis(10);
/// To confirm the leader, a node first queries only the fastest voters. It waits twice their
/// longest expected response time plus this margin, and then queries the remaining voters, too.
const HEDGE_DELAY_MARGIN: Duration = Duration::from_millis(1);

/// The result of asking one voter, or a quorum, to confirm the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum VoteCheck {
    /// No vote is newer than the leader's.
    Confirmed,
    /// The leader is not confirmed, and may have been deposed.
    Rejected,
    /// A voter runs an older release that can't be asked for its vote.
    Unsupported,
}

/// A member that can be asked for its vote.
struct Voter<'a> {
    node: NodeId,
    member: &'a Member,
    response_time: Duration,
}

impl ReadCoordinator {
    /// Returns this node's vote, membership and read index, or `None` if it is not the leader.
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
        match self.confirm_by_votes(&leader_state).await {
            VoteCheck::Confirmed => Some(leader_state),
            VoteCheck::Rejected => None,
            // The fallback's future is boxed, because it is large and rarely needed.
            VoteCheck::Unsupported => Box::pin(self.confirm_by_heartbeats(deadline)).await,
        }
    }

    /// Confirms leadership with heartbeats. This is the fallback if a member runs an older release
    /// that can't be asked for its vote.
    ///
    /// A leader that has lost its quorum sends no heartbeats here. A heartbeat renews the leader
    /// lease at its receiver, and so would delay the election of a new leader.
    async fn confirm_by_heartbeats(&self, deadline: Instant) -> Option<LeaderState> {
        let leader_state = self.replica.leader_state().await?;
        if !self.replica.has_lease(&leader_state) {
            return None;
        }

        let has_quorum = |responders: &BTreeSet<NodeId>| {
            leader_state.is_quorum(|node| responders.contains(node))
        };
        let responders = self.replica.query_followers(
            &leader_state,
            |node| leader_state.is_voter(node),
            deadline,
            has_quorum,
        );
        has_quorum(&responders.await).then_some(leader_state)
    }

    /// Checks that a quorum has no newer vote than the leader's.
    ///
    /// This node and the leader count as confirmed, so the caller must check their votes. It must
    /// also apply a timeout.
    pub(super) async fn confirm_by_votes(&self, leader_state: &LeaderState) -> VoteCheck {
        let local_id = self.replica.id();
        let leader = leader_state.vote.leader_id().node_id;
        let is_already_counted = |node: &NodeId| [local_id, leader].contains(node);
        // `UncountedVotes` is a deliberate bug that tests can enable.
        if leader_state.is_quorum(is_already_counted)
            || local_id != leader && PlantedFault::UncountedVotes.is_planted()
        {
            return VoteCheck::Confirmed;
        }

        // Query the fastest voters that complete a quorum, and keep the others in reserve.
        let (others, fastest_count) = self.voters_to_query(leader_state, is_already_counted);
        let (fastest, mut reserves) = others.split_at(fastest_count);
        let start = Instant::now();
        let longest_response_time = fastest.last().map(|voter| voter.response_time);
        let hedge_timer =
            sleep_until(start + longest_response_time.unwrap_or_default() * 2 + HEDGE_DELAY_MARGIN);
        tokio::pin!(hedge_timer);

        let mut confirmed_by = Vec::new();
        let query = |voter| self.query_vote(&leader_state.vote, voter);
        let mut responses: FuturesUnordered<_> = fastest.iter().map(query).collect();
        loop {
            let response = tokio::select! {
                biased;
                response = responses.next() => response,
                () = &mut hedge_timer, if !reserves.is_empty() => {
                    // The fastest voters have not responded in time, so query the remaining voters,
                    // too.
                    let late = fastest.iter().filter(|voter| !confirmed_by.contains(&voter.node));
                    for voter in late {
                        self.replica.response_times().record_timeout(voter.node, start.elapsed());
                    }
                    responses.extend(std::mem::take(&mut reserves).iter().map(query));
                    continue;
                }
            };

            match response {
                Some((node, VoteCheck::Confirmed)) => {
                    if leader_state.is_quorum(|id| {
                        *id == node || is_already_counted(id) || confirmed_by.contains(id)
                    }) {
                        return VoteCheck::Confirmed;
                    }
                    confirmed_by.push(node);
                    continue;
                }
                // Fall back to heartbeats, because this voter may be needed for a quorum if other
                // voters are down.
                Some((_, VoteCheck::Unsupported)) => return VoteCheck::Unsupported,
                Some((_, VoteCheck::Rejected)) => {}
                // `None` means that all queries sent so far have finished.
                None if reserves.is_empty() => return VoteCheck::Rejected,
                None => {}
            }

            // The voters queried so far can't form a quorum, so query all remaining voters.
            responses.extend(std::mem::take(&mut reserves).iter().map(query));
        }
    }

    /// Returns the voters whose vote is not known yet, sorted by response time, fastest first. The
    /// second value is how many of those voters must confirm the leader to reach a quorum.
    fn voters_to_query<'a>(
        &self,
        leader_state: &'a LeaderState,
        is_already_counted: impl Fn(&NodeId) -> bool,
    ) -> (Vec<Voter<'a>>, usize) {
        let times = self.replica.response_times();
        let members = leader_state.membership.membership().nodes();
        let mut others: Vec<_> = members
            .filter(|(node, _)| !is_already_counted(node) && leader_state.is_voter(**node))
            .map(|(&node, member)| Voter { node, member, response_time: times.get(node) })
            .collect();
        others.sort_by_key(|voter| voter.response_time);

        let are_enough = |count: &usize| {
            leader_state.is_quorum(|node| {
                is_already_counted(node) || others[..*count].iter().any(|voter| voter.node == *node)
            })
        };
        let needed_count = (1..others.len()).find(are_enough).unwrap_or(others.len());
        (others, needed_count)
    }

    /// Queries a voter until it responds. Returns its id, and whether `vote` is at least as new as
    /// its persisted vote.
    async fn query_vote(&self, vote: &Vote, voter: &Voter<'_>) -> (NodeId, VoteCheck) {
        loop {
            let sent_at = Instant::now();
            match self.replica.peers().confirms_vote(voter.node, voter.member, vote).await {
                Ok(confirms) => {
                    self.replica.response_times().record_response(voter.node, sent_at.elapsed());
                    let check = match confirms {
                        Some(true) => VoteCheck::Confirmed,
                        Some(false) => VoteCheck::Rejected,
                        None => VoteCheck::Unsupported,
                    };
                    return (voter.node, check);
                }
                Err(error) => {
                    tracing::debug!(%error, "a vote query to confirm the leader failed")
                }
            }
            sleep(VOTE_QUERY_BACKOFF).await;
        }
    }
}
