//! Finds out which members follow the leader at this moment, and whether they are enough for a step
//! that can't be undone.
//!
//! openraft notes for each answer when its request was sent, but that is not reliable here: a
//! request without entries counts as answered as soon as the one before it is. A leader that was
//! paused while another one was elected would take old answers for new ones, and read outdated
//! data. So this module asks the members anew each time.
//!
//! A member that is asked votes for no other node for a while. So a leader that lost its quorum
//! must not ask. openraft's heartbeats, which then stop for long enough for an election, show when
//! it has a quorum again.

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
use crate::types::errors::{MembersError, MembersResult};
use crate::types::leadership::{Leadership, LeadershipId, is_majority};
use crate::types::{Member, NodeId, StoredMembership, TypeConfig, Vote};

/// Requests under way to one member at once: the second is sent while the first is being answered.
const QUESTIONS_MAX: usize = 2;
/// Pause before a member is asked again after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The requests under way, by member.
#[derive(Default)]
pub(crate) struct Questions(Mutex<BTreeMap<NodeId, Arc<Semaphore>>>);

impl Questions {
    fn to(&self, node: NodeId) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        Arc::clone(all.entry(node).or_insert_with(|| Arc::new(Semaphore::new(QUESTIONS_MAX))))
    }
}

/// A leadership, when a node begins to ask whether it lasts.
pub(crate) struct LeaderState {
    pub(crate) vote: Vote,
    pub(crate) membership: Arc<StoredMembership>,
    /// A node that has applied this index knows everything acknowledged before.
    pub(crate) index: u64,
    /// Time since this leader was elected, if known.
    pub(crate) elected: Option<Duration>,
}

impl LeaderState {
    fn of(state: &RaftState<TypeConfig>) -> Option<Self> {
        if state.server_state != ServerState::Leader {
            return None;
        }
        let vote = *state.vote_ref();
        // Until an entry of its own is committed, a leader doesn't know how many of the earlier
        // entries are: its whole log may be committed.
        let committed =
            state.local_committed().filter(|id| id.committed_leader_id() == vote.leader_id());
        let index = committed.or(state.log_ids.last())?.index();
        let membership = Arc::clone(state.membership_state.effective());
        let elected = state.vote_last_modified().map(|at| at.elapsed());
        Some(Self { vote, membership, index, elected })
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

    /// Whether the nodes that count are a majority of the voters; while the voters change, a
    /// majority of both sets.
    pub(crate) fn is_quorum(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        self.voters().iter().all(|voters| is_majority(voters, &counts))
    }
}

impl Replica {
    /// Whether the applied membership has another voter than this node.
    pub(crate) fn has_other_voters(&self) -> bool {
        let membership = self.progress.membership.lock();
        membership.membership().get_joint_config().iter().flatten().any(|node| *node != self.id())
    }

    /// The state of this leadership, without waking the thread of consensus. `None` unless this
    /// node leads and has applied its whole log. So the membership is the applied one, too.
    pub(crate) fn leading_at_rest(&self) -> Option<LeaderState> {
        let vote = self.log_store.held_vote()?;
        let leads = {
            let leadership = self.leadership.borrow();
            leadership.leads() && leadership.term == vote.leader_id().term
        };
        if !leads || !vote.is_committed() || vote.leader_id().node_id != self.id() {
            return None;
        }
        // The order matters: a committed entry was in the log before.
        let last = self.log.state().last?;
        let index = self.applied_now();
        let membership = Arc::clone(&self.progress.membership.lock());
        (index >= last).then_some(LeaderState { vote, membership, index, elected: None })
    }

    /// The state of this leadership; `None` if this node does not lead.
    pub(crate) async fn leading(&self) -> Option<LeaderState> {
        let mut leading = self.raft.with_raft_state(LeaderState::of).await.ok()??;
        // A follower may have acknowledged what it was promised.
        leading.index = leading.index.max(self.promises.index(&leading.vote).unwrap_or(0));
        Some(leading)
    }

    /// The leadership of another node, as this one has it on disk. `None` if it has voted since.
    pub(crate) fn following(&self, leader: NodeId) -> Option<LeaderState> {
        let vote = self.log_store.held_vote()?;
        let membership = Arc::clone(&self.progress.membership.lock());
        let follows = vote.is_committed() && vote.leader_id().node_id == leader;
        follows.then_some(LeaderState { vote, membership, index: 0, elected: None })
    }

    /// Whether a majority of these voters has acknowledged this leader within that time.
    pub(crate) fn has_quorum(&self, voters: &[BTreeSet<NodeId>], within: Duration) -> bool {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        voters.iter().flatten().all(|voter| *voter == self.id())
            || acked.is_some_and(|acked| acked.elapsed() < within)
    }

    /// Whether a majority has followed this leader recently, so that its promises may still be
    /// valid.
    pub(crate) fn has_lease(&self, leading: &LeaderState) -> bool {
        let lasting = self.config.timers.election_max;
        self.has_quorum(leading.voters(), lasting)
            || leading.elected.is_some_and(|elected| elected < lasting)
    }

    /// Returns the members that answer requests sent from now on, this node included. Waits until
    /// they are `enough`, but no longer than `patience`.
    pub(crate) async fn answering(
        &self,
        patience: Duration,
        enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        let until = Instant::now() + patience;
        while let Some(leading) = self.leading().await {
            if self.has_lease(&leading) {
                return self.followers(&leading, |_| true, until, enough).await;
            }
            if Instant::now() >= until {
                break;
            }
            sleep(RETRY_PAUSE).await;
        }
        BTreeSet::from([self.id()])
    }

    /// Returns the `asked` members that follow this leader, this node included.
    pub(crate) async fn followers(
        &self,
        leading: &LeaderState,
        asked: impl Fn(NodeId) -> bool,
        until: Instant,
        enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        let mut followers = BTreeSet::from([self.id()]);
        let (sender, mut answers) = mpsc::unbounded_channel();
        for (node, member) in leading.membership.membership().nodes() {
            if *node != self.id() && asked(*node) {
                let question = Question {
                    peers: Arc::clone(&self.peers),
                    under_way: self.questions.to(*node),
                    to: (*node, member.clone()),
                    vote: leading.vote,
                    until,
                };
                tokio::spawn(question.ask(sender.clone()));
            }
        }
        drop(sender);
        while !enough(&followers) {
            let Ok(Some(node)) = timeout_at(until, answers.recv()).await else { break };
            followers.insert(node);
        }
        followers
    }

    /// Refuses a change after which `then` would be the voters, if too few of them answer. Such a
    /// change would stop the cluster as soon as it is in the leader's log. It could not be
    /// reverted, since that would need the same majority.
    pub(crate) async fn check_quorum(
        &self,
        now: &Leadership,
        then: &BTreeSet<NodeId>,
    ) -> MembersResult<()> {
        let has_majority = |voters: &BTreeSet<NodeId>, answering: &BTreeSet<NodeId>| {
            is_majority(voters, |node| answering.contains(node))
        };
        let can_write = |answering: &BTreeSet<NodeId>| {
            now.configs.iter().chain([then]).all(|voters| has_majority(voters, answering))
        };
        // There is no hurry: a busy voter must not be mistaken for an unreachable one.
        let answering = self.answering(self.config.timers.election_max * 2, can_write).await;
        if can_write(&answering) {
            return Ok(());
        }
        let silent = |voters: &BTreeSet<NodeId>| voters.difference(&answering).copied().collect();
        match now.configs.iter().find(|voters| !has_majority(voters, &answering)) {
            Some(voters) => Err(MembersError::NoMajority { silent: silent(voters) }),
            None => Err(MembersError::WouldStop { silent: silent(then), voters: then.len() }),
        }
    }
}

/// Asks one member whether it follows the leader of a vote.
struct Question {
    peers: Arc<Peers>,
    under_way: Arc<Semaphore>,
    to: (NodeId, Member),
    vote: Vote,
    until: Instant,
}

impl Question {
    /// Repeats the request until it is answered, or the receiver is gone. A request that was sent
    /// is always awaited: each one that is cancelled costs the connection a reset, and many resets
    /// end it.
    async fn ask(self, sender: mpsc::UnboundedSender<NodeId>) {
        let (node, member) = &self.to;
        loop {
            let turn = tokio::select! {
                biased;
                () = sender.closed() => return,
                turn = self.under_way.acquire() => turn,
            };
            let answer = self.peers.follows(*node, member, &self.vote, self.until).await;
            drop(turn);
            match answer {
                Ok(true) => {
                    // The receiver may already have enough answers.
                    let _ = sender.send(*node);
                    return;
                }
                Ok(false) => return,
                Err(error) => tracing::debug!(%error, "a node did not report its leader"),
            }
            tokio::select! {
                () = sender.closed() => return,
                () = sleep(RETRY_PAUSE) => {}
            }
        }
    }
}
