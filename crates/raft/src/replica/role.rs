//! Tracks this node's Raft role from openraft's metrics, and publishes each change.

use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::watch;

use super::Replica;
use crate::peer::join_handler::JoinHandler;
use crate::types::errors::{MembershipError, MembershipResult};
use crate::types::leadership::{Leadership, Role};
use crate::types::node_health::NodeHealth;
use crate::types::{Member, NodeId, TypeConfig, Vote};

type ServerMetrics = RaftServerMetrics<TypeConfig>;

impl Replica {
    /// Returns this node's current role, its term, and the members.
    pub(crate) fn leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    pub(crate) fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leadership.borrow().is_leader()
    }

    /// Returns the term in which this node leads, or `None` if it doesn't.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        let leadership = self.leadership.borrow();
        leadership.is_leader().then_some(leadership.term)
    }

    /// Waits until this node leads, and returns the term. The leader's tasks begin each round with
    /// this call.
    pub(crate) async fn wait_until_leader(&self) -> u64 {
        let mut leadership = self.watch_leadership();
        let current = leadership.wait_for(Leadership::is_leader).await;
        current.expect("the replica holds the sender").term
    }

    /// Waits until this node doesn't lead in `term`.
    pub(crate) async fn wait_for_end_of_term(&self, term: u64) {
        let mut leadership = self.watch_leadership();
        // Waiting can't fail, because the replica holds the sender.
        let _ = leadership.wait_for(|current| !current.is_leader() || current.term != term).await;
    }

    /// Returns whether this node is the leader and is healthy enough to serve calls.
    pub(crate) fn is_serving_leader(&self) -> bool {
        self.is_leader() && self.not_serving_reason().is_none()
    }

    /// Returns the error for an admin request that needs the leader.
    pub(crate) fn not_leader_error(&self) -> MembershipError {
        let leader = self.leadership().role.not_leader().leader;
        MembershipError::not_leader(leader.map(|(_, member)| member))
    }

    /// Returns the current role, term and members. Fails with a "not the leader" error unless this
    /// node leads.
    pub(crate) fn require_leader(&self) -> MembershipResult<Leadership> {
        let current = self.leadership();
        if current.is_leader() { Ok(current) } else { Err(self.not_leader_error()) }
    }

    /// Returns how many entries `node` is behind this leader's log. Returns `None` if this node is
    /// not the leader, or doesn't know that member's progress.
    pub(crate) fn lag(&self, node: NodeId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last_index = metrics.last_log_index.unwrap_or(0);
        let matched_index = metrics.replication.as_ref()?.get(&node)?.as_ref()?.index();
        Some(last_index.saturating_sub(matched_index))
    }

    /// Records the vote in a leader's heartbeat.
    pub(crate) fn record_heartbeat(&self, vote: Vote) {
        let is_other_leader = vote.is_committed() && vote.leader_id().node_id != self.id();
        self.heartbeat_vote.send_if_modified(|newest| {
            let is_newer = is_other_leader && Some(vote) > *newest;
            if is_newer {
                *newest = Some(vote);
            }
            is_newer
        });
    }

    /// Waits for a heartbeat whose vote is newer than `known_vote`, and then gives openraft time to
    /// accept that vote itself. Returns the newest vote that any heartbeat has carried.
    async fn wait_for_newer_leader(&self, known_vote: Vote) -> Option<Vote> {
        let mut votes = self.heartbeat_vote.subscribe();
        votes.wait_for(|vote| *vote > Some(known_vote)).await.ok()?;
        tokio::time::sleep(self.config.timers.heartbeat_timeout()).await;
        *self.heartbeat_vote.borrow()
    }

    /// Publishes each change of this node's role until openraft stops. Then marks the node as
    /// failed, unless it is shutting down or was removed from the cluster.
    pub(crate) async fn follow_consensus(&self, join_handler: &JoinHandler) {
        let reason = self.follow_metrics(join_handler).await;
        // If openraft has stopped because this release doesn't support the cluster's feature level,
        // report that cause instead of openraft's less specific error.
        let reason = self.progress.levels.unsupported().map_or(reason, |error| error.to_string());

        if matches!(self.health(), NodeHealth::Removed(_)) {
            // A removed node has no leader, so it must stop sending health reports.
            self.leadership.send_modify(|leadership| leadership.role = Role::Nobody);
        } else {
            self.record_consensus_stopped(&reason);
        }
    }

    /// Publishes the role and the members from openraft's metrics until openraft stops. Returns the
    /// reason for the stop.
    async fn follow_metrics(&self, join_handler: &JoinHandler) -> String {
        let raft = &self.raft;
        let id = self.id();
        let addresses = self.peers.addresses();
        let recipients = self.peers.recipients();
        let current_address =
            |id, logged_member: &Member| addresses.get(id).unwrap_or_else(|| logged_member.clone());

        let mut metrics = raft.server_metrics();
        let mut moves = addresses.watch_moves();
        // openraft reports a new leader only once its vote is on disk. If the disk hangs, this node
        // follows the heartbeats instead, so that it forwards its calls to the right node.
        let mut heartbeat_vote: Option<Vote> = None;
        loop {
            let latest_metrics = metrics.borrow_watched().clone();
            let known_vote;
            let new_leadership = {
                recipients.update(
                    &latest_metrics.membership_config,
                    &latest_metrics.committed_membership_config,
                );
                let membership = latest_metrics.membership_config.membership();

                addresses.update_from_log(membership.nodes());
                // This node's own address may have changed since it was written to the log.
                addresses.record_move(id, join_handler.member());
                moves.mark_unchanged();
                let members = membership
                    .nodes()
                    .map(|(id, logged_member)| (*id, current_address(*id, logged_member)));

                let unsaved_vote = heartbeat_vote.filter(|vote| *vote > latest_metrics.vote);
                known_vote = unsaved_vote.unwrap_or(latest_metrics.vote);
                let current_leader = match unsaved_vote {
                    Some(vote) => Some(vote.leader_id().node_id),
                    None => latest_metrics.current_leader,
                };

                let role = match current_leader {
                    Some(leader) if leader == id && latest_metrics.state == ServerState::Leader => {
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
                    term: known_vote.leader_id().term,
                    voter_sets: Arc::new(membership.get_joint_config().clone()),
                    members: Arc::new(members.collect()),
                }
            };

            // A known leader shows that the cluster has been formed.
            if new_leadership.role != Role::Nobody {
                join_handler.set_formed();
            }

            self.publish_leadership(new_leadership);

            let is_running = tokio::select! {
                biased;
                is_running = wait_for_change(&mut metrics, &latest_metrics) => is_running,
                _ = moves.changed() => continue,
                vote = self.wait_for_newer_leader(known_vote) => {
                    heartbeat_vote = vote;
                    continue;
                }
            };
            if !is_running {
                let running_state = raft.metrics().borrow_watched().running_state.clone();
                return match running_state {
                    Ok(()) => "stopped".to_owned(),
                    Err(fatal) => fatal.to_string(),
                };
            }
        }
    }

    /// Notifies the watchers if the leadership has changed, and logs a new leader or term.
    fn publish_leadership(&self, new: Leadership) {
        let id = self.id();
        self.leadership.send_if_modified(|old| {
            if *old == new {
                return false;
            }
            if old.role.leader(id) != new.role.leader(id) || old.term != new.term {
                new.log(id);
            }
            *old = new;
            true
        });
    }
}

/// Waits until the role or the members in `metrics` differ from `known`. Returns `false` if
/// openraft stops instead.
async fn wait_for_change(
    metrics: &mut WatchReceiverOf<TypeConfig, ServerMetrics>,
    known: &ServerMetrics,
) -> bool {
    // The time of the leader's last contact is ignored, because each append changes it.
    let last_leader_contact = known.last_leader_contact;
    while metrics.changed().await.is_ok() {
        let latest = ServerMetrics { last_leader_contact, ..metrics.borrow_watched().clone() };
        if latest != *known {
            return true;
        }
    }
    false
}
