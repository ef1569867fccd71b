//! The current leader and the members, as this node knows them.

use std::collections::BTreeSet;
use std::sync::Arc;

use jeton_core::ids::UnixMs;

use super::{LogId, Member, NodeId, Vote};

/// This node's current role.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Role {
    /// This node leads.
    Leader,
    /// Another node leads.
    Follower { leader: NodeId, member: Member },
    /// This node knows no leader.
    #[default]
    Nobody,
}

/// A consistent view of this node's role, the current term and the members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) role: Role,
    pub(crate) term: u64,
    /// The voters: normally one set, or the old and the new set during joint consensus.
    pub(crate) voter_sets: Arc<Vec<BTreeSet<NodeId>>>,
    /// All members, including learners.
    pub(crate) members: Arc<Vec<(NodeId, Member)>>,
}

impl Role {
    /// Returns the leader's id, if known. `local_id` is the id of this node.
    pub(crate) fn leader(&self, local_id: NodeId) -> Option<NodeId> {
        match self {
            Self::Leader => Some(local_id),
            Self::Follower { leader, .. } => Some(*leader),
            Self::Nobody => None,
        }
    }

    /// Returns the error for a request that only the leader can serve. The error names the leader
    /// if this node follows one.
    pub(crate) fn not_leader(self) -> NotLeader {
        match self {
            Self::Follower { leader, member } => NotLeader { leader: Some((leader, member)) },
            Self::Leader | Self::Nobody => NotLeader { leader: None },
        }
    }
}

impl Leadership {
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.voter_sets.iter().any(|voter_set| voter_set.contains(&node))
    }

    /// Whether `node` is a member, either as a voter or as a learner.
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        self.members.iter().any(|(member, _)| *member == node)
    }

    /// Returns all voters, from both sets during joint consensus.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.voter_sets.iter().flatten().copied().collect()
    }

    /// Whether the cluster is in joint consensus, which needs majorities of both voter sets.
    pub(crate) fn is_membership_changing(&self) -> bool {
        self.voter_sets.len() > 1
    }

    /// Logs the current term and which node is the leader.
    pub(crate) fn log(&self, local_id: NodeId) {
        let term = self.term;
        match self.role.leader(local_id) {
            Some(leader) if leader == local_id => tracing::info!(term, "this node leads"),
            Some(leader) => tracing::info!(term, leader, "this node follows a leader"),
            None => tracing::info!(term, "there is no leader"),
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether the leader or the term differs from `before`.
    pub(crate) fn has_leader_changed(&self, before: &Self) -> bool {
        self.role != before.role || self.term != before.term
    }

    pub(crate) fn follows(&self, node: NodeId) -> bool {
        matches!(self.role, Role::Follower { leader, .. } if leader == node)
    }
}

/// The error for a request that only the leader can serve, when this node is not the leader.
#[derive(Debug, Clone, thiserror::Error)]
#[error("this node is not the leader")]
pub struct NotLeader {
    /// The leader, if known.
    pub leader: Option<(NodeId, Member)>,
}

/// A read index confirmed by a quorum.
#[derive(Debug, Clone, Copy)]
pub struct ConfirmedIndex {
    /// The node must have applied this index before it reads.
    pub index: u64,
    /// The leader's term, or 0 if unknown. A node that has applied an entry of a later term has
    /// also applied every write that was acknowledged before the index was requested.
    pub term: u64,
    /// The time on the leader's cluster clock when the index was confirmed.
    pub stamp: UnixMs,
}

/// Identifies a leader and the membership under which it leads. The term alone would not identify
/// the leader, because openraft allows two leaders in the same term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeadershipId {
    /// The leader's vote.
    pub vote: Vote,
    /// The id of the log entry that contains the current membership.
    pub membership: Option<LogId>,
}

/// Whether `is_counted` holds for a majority of the voters.
pub(crate) fn is_majority(voters: &BTreeSet<NodeId>, is_counted: impl Fn(&NodeId) -> bool) -> bool {
    voters.iter().filter(|node| is_counted(node)).count() > voters.len() / 2
}
