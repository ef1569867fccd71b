//! This node's role in consensus: follows what openraft reports, and publishes each change.

use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

use super::Replica;
use crate::peer::join_handler::JoinHandler;
use crate::types::errors::{MembersError, MembersResult};
use crate::types::leadership::{Leadership, Role};
use crate::types::node_health::Health;
use crate::types::{Member, NodeId};

impl Replica {
    /// The role, the term and the members at this moment.
    pub(crate) fn leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    pub(crate) fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(crate) fn leads(&self) -> bool {
        self.leadership.borrow().leads()
    }

    /// Whether this node leads, and may serve.
    pub(crate) fn leads_and_serves(&self) -> bool {
        self.leads() && self.not_serving().is_none()
    }

    /// Returns the error for an admin request that needs the leader.
    pub(crate) fn not_leader(&self) -> MembersError {
        let leader = self.leadership().role.not_leader().leader;
        MembersError::not_leader(leader.map(|(_, member)| member))
    }

    /// Returns the leadership, or the error for an operator if this node does not lead.
    pub(crate) fn require_leader(&self) -> MembersResult<Leadership> {
        let now = self.leadership();
        if now.leads() { Ok(now) } else { Err(self.not_leader()) }
    }

    /// Number of entries that `node` lacks, if this node leads and knows it.
    pub(crate) fn lag(&self, node: NodeId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = metrics.replication.as_ref()?.get(&node)?.as_ref()?.index();
        Some(last.saturating_sub(matched))
    }

    /// Publishes the role until consensus stops. The node has then failed, unless it is stopping or
    /// was removed.
    pub(crate) async fn follow_consensus(&self, join_handler: &JoinHandler) {
        let why = self.follow_metrics(join_handler).await;
        let why = self.progress.levels.beyond().map_or(why, |beyond| beyond.to_string());
        if matches!(self.health(), Health::Removed(_)) {
            // This node has no leader any more to report to.
            self.leadership.send_modify(|leadership| leadership.role = Role::Nobody);
        } else {
            self.note_consensus_stopped(&why);
        }
    }

    /// Follows openraft's metrics until it stops. Returns why it stopped.
    async fn follow_metrics(&self, join_handler: &JoinHandler) -> String {
        let raft = &self.raft;
        let id = self.id();
        let addresses = self.peers.addresses();
        let recipients = self.peers.admitted();
        let place = |id, logged: &Member| addresses.of(id).unwrap_or_else(|| logged.clone());
        let mut metrics = raft.server_metrics();
        loop {
            let now = {
                let seen = metrics.borrow_watched();
                recipients.take_over(&seen.membership_config, &seen.committed_membership_config);
                let membership = seen.membership_config.membership();

                addresses.log_says(membership.nodes());
                addresses.moved(id, join_handler.own());
                let members = membership.nodes().map(|(id, logged)| (*id, place(*id, logged)));
                let role = match seen.current_leader {
                    Some(leader) if leader == id && seen.state == ServerState::Leader => {
                        Role::Leader
                    }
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
                    members: Arc::new(members.collect()),
                }
            };
            if now.role != Role::Nobody {
                join_handler.set_formed();
            }
            self.leadership.send_if_modified(|old| {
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
}
