//! The current leader as this node knows it, and whether this node may serve.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use crate::bootstrap::Doorkeeper;
use crate::peer::Peers;
use crate::peer::handler::NotLeader;
use crate::types::{Member, NodeId, Raft};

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

/// Role, term and members, which change together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) role: Role,
    pub(crate) term: u64,
    /// The voters: one set, or two while they change.
    pub(crate) configs: Arc<Vec<BTreeSet<NodeId>>>,
    /// All members, including learners.
    pub(crate) members: Arc<Vec<(NodeId, Member)>>,
}

impl Role {
    /// The leader's number. `own` is this node's.
    pub(crate) fn leader(&self, own: NodeId) -> Option<NodeId> {
        match self {
            Self::Leader => Some(own),
            Self::Follower { leader, .. } => Some(*leader),
            Self::Nobody => None,
        }
    }

    /// The error for a caller that treats this node as the leader.
    pub(crate) fn not_leader(self) -> NotLeader {
        match self {
            Self::Follower { leader, member } => NotLeader { leader: Some((leader, member)) },
            Self::Leader | Self::Nobody => NotLeader { leader: None },
        }
    }
}

impl Leadership {
    pub(crate) fn is_voter(&self, node: NodeId) -> bool {
        self.configs.iter().any(|config| config.contains(&node))
    }

    /// Whether a node is a member, voter or learner.
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        self.members.iter().any(|(member, _)| *member == node)
    }

    /// All voters; while they change, those of both sets.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.configs.iter().flatten().copied().collect()
    }

    /// Whether the voters are changing: then majorities of both sets are needed.
    pub(crate) fn is_changing(&self) -> bool {
        self.configs.len() > 1
    }

    /// Logs the leader.
    fn log(&self, own: NodeId) {
        let term = self.term;
        match self.role.leader(own) {
            Some(leader) if leader == own => tracing::info!(term, "this node leads"),
            Some(leader) => tracing::info!(term, leader, "this node follows a leader"),
            None => tracing::info!(term, "there is no leader"),
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    pub(crate) fn follows(&self, node: NodeId) -> bool {
        matches!(self.role, Role::Follower { leader, .. } if leader == node)
    }
}

/// Whether this node may serve.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The node may serve.
    Serving,
    /// The node's clock is so far from the voters' median that it may not lead. Positive: it is
    /// ahead.
    ClockSkewed { skew_ms: i64 },
    /// The node's state differs from that of a majority, or there is no majority: it serves
    /// nothing.
    Fenced(Arc<str>),
    /// The node was removed from its cluster, and no longer takes part in it: it serves nothing.
    Removed(Arc<str>),
    /// The node's disk or log failed: it serves nothing, and must be restarted or replaced.
    Failed(Arc<str>),
    /// The node is stopping.
    Stopping,
}

/// Follows openraft's metrics until it stops. Returns why it stopped.
pub(crate) async fn follow(
    raft: &Raft,
    id: NodeId,
    leadership: &watch::Sender<Leadership>,
    door: &Doorkeeper,
    peers: &Peers,
) -> String {
    let addresses = peers.addresses();
    let mut metrics = raft.server_metrics();
    loop {
        let now = {
            let seen = metrics.borrow_watched();
            peers.admitted().take_over(&seen.membership_config, &seen.committed_membership_config);
            let membership = seen.membership_config.membership();
            addresses.log_says(membership.nodes());
            addresses.moved(id, door.own());
            let place = |id, logged: &Member| addresses.of(id).unwrap_or_else(|| logged.clone());
            let role = match seen.current_leader {
                Some(leader) if leader == id && seen.state == ServerState::Leader => Role::Leader,
                Some(leader) if leader != id => match membership.get_node(&leader) {
                    Some(member) => Role::Follower { leader, member: place(leader, member) },
                    None => Role::Nobody,
                },
                _ => Role::Nobody,
            };
            Leadership {
                role,
                term: seen.vote.leader_id().term,
                configs: Arc::new(membership.get_joint_config().clone()),
                members: Arc::new(membership.nodes().map(|(id, m)| (*id, place(*id, m))).collect()),
            }
        };
        if now.role != Role::Nobody {
            door.set_formed();
        }
        leadership.send_if_modified(|old| {
            let changed = *old != now;
            if changed {
                if (old.role.leader(id), old.term) != (now.role.leader(id), now.term) {
                    now.log(id);
                }
                *old = now;
            }
            changed
        });
        if metrics.changed().await.is_err() {
            let why = raft.metrics().borrow_watched().running_state.clone();
            return why.err().map_or_else(|| "stopped".to_owned(), |fatal| fatal.to_string());
        }
    }
}
