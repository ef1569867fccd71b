//! Determines which members currently follow the leader, and whether they form a quorum before an
//! irreversible step, such as a membership change.
//!
//! Earlier responses prove nothing: a leader that was paused during an election would read stale
//! data. So this module queries the members each time.
//!
//! A query is a heartbeat, so the queried member refuses to vote for other nodes for a while. A
//! leader that has lost its quorum must therefore send no queries, or it could block an election.
//! It relies on openraft's own heartbeats to learn that it has regained the quorum, because
//! openraft pauses its heartbeats long enough for an election.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::instant::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{RaftState, ServerState};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout_at};

use super::Replica;
use crate::peer::Peers;
use crate::types::errors::{MembershipError, MembershipResult};
use crate::types::leadership::{Leadership, LeadershipId, is_majority};
use crate::types::{Member, NodeId, StoredMembership, TypeConfig, Vote};

/// Maximum number of concurrent leadership queries to one member.
const QUERIES_IN_FLIGHT_MAX: usize = 2;
/// Backoff before the leader asks a member again whether the member still follows it, after such a
/// query has failed.
const QUERY_BACKOFF: Duration = Duration::from_millis(10);

/// Limits the leadership queries in flight to each member.
#[derive(Default)]
pub(crate) struct QueryLimiter(Mutex<BTreeMap<NodeId, Arc<Semaphore>>>);

impl QueryLimiter {
    fn permits_for(&self, node: NodeId) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        Arc::clone(
            all.entry(node).or_insert_with(|| Arc::new(Semaphore::new(QUERIES_IN_FLIGHT_MAX))),
        )
    }
}

/// A snapshot of a leader's state, taken before its leadership is confirmed.
pub(crate) struct LeaderState {
    pub(crate) vote: Vote,
    pub(crate) membership: Arc<StoredMembership>,
    /// The read index: a node that has applied it has every write that was acknowledged before this
    /// snapshot was taken.
    pub(crate) index: u64,
    /// Time since this leader was elected, if known.
    pub(crate) since_election: Option<Duration>,
}

impl LeaderState {
    fn from_raft_state(state: &RaftState<TypeConfig>) -> Option<Self> {
        if state.server_state != ServerState::Leader {
            return None;
        }

        let vote = *state.vote_ref();
        // Until a leader has committed an entry of its own term, it doesn't know which earlier
        // entries are committed. All of them may be, so the read index is then its last entry.
        let committed_in_term =
            state.local_committed().filter(|id| id.committed_leader_id() == vote.leader_id());
        let index = committed_in_term.or(state.log_ids.last())?.index();

        let membership = Arc::clone(state.membership_state.effective());
        let since_election = state.vote_last_modified().map(|at| at.elapsed());
        Some(Self { vote, membership, index, since_election })
    }

    pub(crate) fn id(&self) -> LeadershipId {
        LeadershipId { vote: self.vote, membership: *self.membership.log_id() }
    }

    pub(crate) fn term(&self) -> u64 {
        self.vote.leader_id().term
    }

    fn voters(&self) -> &[BTreeSet<NodeId>] {
        self.membership.membership().get_joint_config()
    }

    /// Whether a node is a voter.
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.voters().iter().any(|voters| voters.contains(&node))
    }

    /// Returns whether the nodes selected by `is_included` are a majority of the voters. During
    /// joint consensus, they must be a majority of both voter sets.
    pub(crate) fn is_quorum(&self, is_included: impl Fn(&NodeId) -> bool) -> bool {
        self.voters().iter().all(|voters| is_majority(voters, &is_included))
    }
}

impl Replica {
    /// Returns whether the cluster has any voter besides this node, as of the last applied entry.
    pub(crate) fn has_other_voters(&self) -> bool {
        let membership = self.progress.membership.lock();
        membership.membership().get_joint_config().iter().flatten().any(|node| *node != self.id())
    }

    /// Returns this leader's vote, membership and read index without waking the Raft task. Returns
    /// `None` if this node is not the leader. Also returns `None` if the log has unapplied entries,
    /// because they might change the membership.
    pub(crate) fn idle_leader_state(&self) -> Option<LeaderState> {
        let vote = self.log_store.persisted_vote()?;
        let is_leader = {
            let leadership = self.leadership.borrow();
            leadership.is_leader() && leadership.term == vote.leader_id().term
        };
        if !is_leader || !vote.is_committed() || vote.leader_id().node_id != self.id() {
            return None;
        }

        // Read the end of the log before the applied index. An entry is in the log before it is
        // committed, so `last_index` covers everything that was committed before this call.
        let last_index = self.log.state().last?;
        let index = self.applied_index();
        let membership = Arc::clone(&self.progress.membership.lock());
        if index < last_index {
            return None;
        }
        Some(LeaderState { vote, membership, index, since_election: None })
    }

    /// Returns this leader's vote, membership and read index, or `None` if this node is not the
    /// leader.
    pub(crate) async fn leader_state(&self) -> Option<LeaderState> {
        let mut leader_state =
            self.raft.with_raft_state(LeaderState::from_raft_state).await.ok()??;
        // This leader may have allowed a follower to commit an entry early, and that follower may
        // already have replied to its caller. So the read index must include that entry.
        if let Some(promised_index) = self.commit_promises.newest_index(&leader_state.vote) {
            leader_state.index = leader_state.index.max(promised_index);
        }
        Some(leader_state)
    }

    /// Returns the vote and the membership with which this follower can ask a quorum to confirm
    /// `leader`. The result contains no read index. Returns `None` unless this node's persisted
    /// vote is a committed vote for `leader`.
    pub(crate) fn followed_leader_state(&self, leader: NodeId) -> Option<LeaderState> {
        let vote = self.log_store.persisted_vote()?;
        let membership = Arc::clone(&self.progress.membership.lock());
        let follows_leader = vote.is_committed() && vote.leader_id().node_id == leader;
        follows_leader.then_some(LeaderState { vote, membership, index: 0, since_election: None })
    }

    /// Returns whether a quorum of `voters` has acknowledged this leader within `max_age`. A sole
    /// voter always has a quorum.
    pub(crate) fn has_quorum(&self, voters: &[BTreeSet<NodeId>], max_age: Duration) -> bool {
        let last_quorum_ack = self.raft.metrics().borrow_watched().last_quorum_acked;
        voters.iter().flatten().all(|voter| *voter == self.id())
            || last_quorum_ack.is_some_and(|acked| acked.elapsed() < max_age)
    }

    /// Returns whether a quorum has followed this leader recently enough that its lease may still
    /// be valid.
    pub(crate) fn has_lease(&self, leader_state: &LeaderState) -> bool {
        let lease_duration = self.config.timers.election_max;
        self.has_quorum(leader_state.voters(), lease_duration)
            || leader_state
                .since_election
                .is_some_and(|since_election| since_election < lease_duration)
    }

    /// Queries all members, and returns those that confirm this leader, including this node.
    /// Returns as soon as `is_enough` accepts the set, or when `timeout` elapses.
    pub(crate) async fn responsive_members(
        &self,
        timeout: Duration,
        is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        let deadline = Instant::now() + timeout;
        while let Some(leader_state) = self.leader_state().await {
            // The queries are heartbeats, which could block an election if this leader has lost its
            // quorum. So send them only while the leader lease is valid, and wait otherwise.
            if self.has_lease(&leader_state) {
                return self.query_followers(&leader_state, |_| true, deadline, is_enough).await;
            }
            if Instant::now() >= deadline {
                break;
            }
            sleep(QUERY_BACKOFF).await;
        }
        BTreeSet::from([self.id()])
    }

    /// Queries the members selected by `should_query`, and returns those that accept this node as
    /// leader, including this node. Stops once `is_enough` accepts the set, or at the deadline.
    pub(crate) async fn query_followers(
        &self,
        leader_state: &LeaderState,
        should_query: impl Fn(NodeId) -> bool,
        deadline: Instant,
        is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        let mut followers = BTreeSet::from([self.id()]);
        let (sender, mut responses) = mpsc::unbounded_channel();

        for (node, member) in leader_state.membership.membership().nodes() {
            if *node != self.id() && should_query(*node) {
                let query = LeadershipQuery {
                    peers: Arc::clone(&self.peers),
                    permits: self.leader_queries.permits_for(*node),
                    target: (*node, member.clone()),
                    vote: leader_state.vote,
                    deadline,
                };
                tokio::spawn(query.run(sender.clone()));
            }
        }

        // Drop this sender, so that the channel closes once all queries have finished.
        drop(sender);
        while !is_enough(&followers) {
            let Ok(Some(node)) = timeout_at(deadline, responses.recv()).await else { break };
            followers.insert(node);
        }
        followers
    }

    /// Refuses a membership change unless majorities of both the current voters and `new_voters`
    /// respond. Otherwise the change would stop the cluster as soon as it is in the leader's log,
    /// and reverting it would need the same missing quorum.
    pub(crate) async fn check_quorum(
        &self,
        leadership: &Leadership,
        new_voters: &BTreeSet<NodeId>,
    ) -> MembershipResult<()> {
        let has_majority = |voters: &BTreeSet<NodeId>, responders: &BTreeSet<NodeId>| {
            is_majority(voters, |node| responders.contains(node))
        };
        let can_write = |responders: &BTreeSet<NodeId>| {
            leadership
                .voter_sets
                .iter()
                .chain([new_voters])
                .all(|voters| has_majority(voters, responders))
        };

        // Use a long timeout, so that a busy voter isn't mistaken for unreachable.
        let responders =
            self.responsive_members(self.config.timers.election_max * 2, can_write).await;
        if can_write(&responders) {
            return Ok(());
        }

        // Too few voters have responded. Choose the error by whether the cluster has no majority
        // already, or would only lose its majority through the change.
        let unresponsive =
            |voters: &BTreeSet<NodeId>| voters.difference(&responders).copied().collect();
        match leadership.voter_sets.iter().find(|voters| !has_majority(voters, &responders)) {
            Some(voters) => Err(MembershipError::NoMajority { silent: unresponsive(voters) }),
            None => Err(MembershipError::WouldStop {
                silent: unresponsive(new_voters),
                voters: new_voters.len(),
            }),
        }
    }
}

/// A query to one member about whether it follows the leader of `vote`.
struct LeadershipQuery {
    peers: Arc<Peers>,
    permits: Arc<Semaphore>,
    target: (NodeId, Member),
    vote: Vote,
    deadline: Instant,
}

impl LeadershipQuery {
    /// Retries the query until it gets a response or the receiver is dropped. Never cancels a
    /// request in flight: each cancellation resets a stream, and too many resets close the
    /// connection.
    async fn run(self, sender: mpsc::UnboundedSender<NodeId>) {
        let (node, member) = &self.target;
        loop {
            let permit = tokio::select! {
                biased;
                () = sender.closed() => return,
                permit = self.permits.acquire() => permit,
            };
            let response = self.peers.is_following(*node, member, &self.vote, self.deadline).await;
            drop(permit);

            match response {
                Ok(true) => {
                    // The receiver may already have enough responses.
                    let _ = sender.send(*node);
                    return;
                }
                Ok(false) => return,
                Err(error) => tracing::debug!(%error, "a node did not report its leader"),
            }

            tokio::select! {
                () = sender.closed() => return,
                () = sleep(QUERY_BACKOFF) => {}
            }
        }
    }
}
