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
        self.leadership.borrow().is_leader()
    }

    /// Whether this node leads, and may serve.
    pub(crate) fn leads_and_serves(&self) -> bool {
        self.leads() && self.not_serving_reason().is_none()
    }

    /// Returns the error for an admin request that needs the leader.
    pub(crate) fn not_leader(&self) -> MembersError {
        let leader = self.leadership().role.not_leader().leader;
        MembersError::not_leader(leader.map(|(_, member)| member))
    }

    /// Returns the leadership, or the error for an operator if this node does not lead.
    pub(crate) fn require_leader(&self) -> MembersResult<Leadership> {
        let current = self.leadership();
        if current.is_leader() { Ok(current) } else { Err(self.not_leader()) }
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
        let reason = self.follow_metrics(join_handler).await;
        let reason = self.progress.levels.unsupported().map_or(reason, |beyond| beyond.to_string());
        if matches!(self.health(), Health::Removed(_)) {
            // This node has no leader any more to report to.
            self.leadership.send_modify(|leadership| leadership.role = Role::Nobody);
        } else {
            self.record_consensus_stopped(&reason);
        }
    }

    /// Follows openraft's metrics until it stops. Returns why it stopped.
    async fn follow_metrics(&self, join_handler: &JoinHandler) -> String {
        let raft = &self.raft;
        let id = self.id();
        let addresses = self.peers.addresses();
        let recipients = self.peers.recipients();
        let current_address =
            |id, logged: &Member| addresses.get(id).unwrap_or_else(|| logged.clone());
        let mut metrics = raft.server_metrics();
        loop {
            let current = {
                let latest = metrics.borrow_watched();
                recipients.update(&latest.membership_config, &latest.committed_membership_config);
                let membership = latest.membership_config.membership();

                addresses.update_from_log(membership.nodes());
                addresses.record_move(id, join_handler.member());
                let members =
                    membership.nodes().map(|(id, logged)| (*id, current_address(*id, logged)));
                let role = match latest.current_leader {
                    Some(leader) if leader == id && latest.state == ServerState::Leader => {
                        Role::Leader
                    }
                    Some(leader) if leader != id => match membership.get_node(&leader) {
                        Some(member) => {
                            Role::Follower { leader, member: current_address(leader, member) }
                        }
                        None => Role::Nobody,
                    },
                    _ => Role::Nobody,
                };
                Leadership {
                    role,
                    term: latest.vote.leader_id().term,
                    configs: Arc::new(membership.get_joint_config().clone()),
                    members: Arc::new(members.collect()),
                }
            };
            if current.role != Role::Nobody {
                join_handler.set_formed();
            }
            self.leadership.send_if_modified(|old| {
                let changed = *old != current;
                if changed {
                    if (old.role.leader(id), old.term) != (current.role.leader(id), current.term) {
                        current.log(id);
                    }
                    *old = current;
                }
                changed
            });
            if metrics.changed().await.is_err() {
                let reason = raft.metrics().borrow_watched().running_state.clone();
                return reason
                    .err()
                    .map_or_else(|| "stopped".to_owned(), |fatal| fatal.to_string());
            }
        }
    }
}
