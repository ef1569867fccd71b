//! Lets a distant follower commit an entry one round trip before its leader can.
//!
//! A follower forwards a command to the leader, which sends back the log entry and then a promise.
//! The follower fsyncs the entry, applies it, and replies to its caller.
//!
//! A *promise* is a message from the leader to a voter that means: "this entry is committed as soon
//! as you have fsynced it". The leader sends it when the voters that have already fsynced the entry
//! lack only this voter for a quorum, so Raft's normal commit rule holds. After its fsync, the
//! follower passes the new commit index to its local openraft in a synthetic append. Three rules
//! keep this safe:
//!
//! 1. The leader promises only entries of its own term, and none during a membership change.
//! 2. The leader records a promise before sending it, and its read index covers all promised
//!    entries.
//! 3. The follower counts only entries that it has fsynced under that leader's vote. openraft
//!    trusts the commit index of any append, so it would not detect a mistake.
//!
//! Promises need not be persisted: an entry that a follower has committed is on a quorum, so every
//! later leader has it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt as _};
use jeton_core::planted::PlantedFault;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Replica;
use crate::types::leadership::{Role, is_majority};
use crate::types::{AppendRequest, LogId, Member, NodeId, TypeConfig, Vote};

/// A voter that lags by more than this many entries may not commit entries ahead of the leader,
/// because reads might then have to wait for that voter.
const PROMISE_LAG_MAX: u64 = 256;
/// Interval at which a follower without a subscription to promises checks whether it needs one, and
/// subscribes.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_millis(500);

/// Tracks this leader's commit promises. A promise allows a follower to treat an entry as committed
/// as soon as it has fsynced the entry.
#[derive(Default)]
pub(crate) struct CommitPromises {
    newest_promised_entry: Mutex<Option<LogId>>,
    /// Counts the followers that have subscribed to promises. The stream to each such follower
    /// holds a clone of this `Arc`.
    subscriptions: Arc<()>,
}

impl CommitPromises {
    /// Returns the index of the newest entry that the leader elected by `vote` has allowed a
    /// follower to commit early.
    pub(super) fn newest_index(&self, vote: &Vote) -> Option<u64> {
        let newest = (*self.newest_promised_entry.lock())?;
        // `IgnoredPromise` is a deliberate bug that tests can enable.
        if PlantedFault::IgnoredPromise.is_planted() || !is_proposed_by(&newest, vote) {
            return None;
        }
        Some(newest.index())
    }

    /// Returns whether any follower has subscribed to promises. Such a follower may apply an entry
    /// before this leader does.
    pub(crate) fn has_subscribers(&self) -> bool {
        Arc::strong_count(&self.subscriptions) > 1
    }

    fn record(&self, promised: LogId) {
        let mut newest = self.newest_promised_entry.lock();
        *newest = (*newest).max(Some(promised));
    }
}

fn is_proposed_by(entry: &LogId, leader: &Vote) -> bool {
    entry.committed_leader_id() == leader.leader_id()
}

/// Returns the newest uncommitted entry that would be committed once `node` has fsynced it. Returns
/// `None` if there is none, or if the leader must not let `node` commit early.
fn newest_entry_to_promise(metrics: &RaftMetrics<TypeConfig>, node: NodeId) -> Option<LogId> {
    // Only a voter may commit entries ahead of the leader, and only while no membership change is
    // in progress.
    let [voters] = &metrics.membership_config.membership().get_joint_config()[..] else {
        return None;
    };
    if *metrics.membership_config.log_id() > metrics.local_committed || !voters.contains(&node) {
        return None;
    }

    // This map holds each node's last fsynced entry, including that of the leader itself.
    let synced_log_ids = metrics.replication.as_ref()?;
    let makes_quorum = |entry: &LogId| {
        let nodes_with_entry =
            synced_log_ids.iter().filter(|(_, last)| **last >= Some(*entry)).map(|(node, _)| *node);
        let nodes_with_entry: BTreeSet<NodeId> = nodes_with_entry.chain([node]).collect();
        is_majority(voters, |voter| nodes_with_entry.contains(voter))
    };

    let current_term_entries =
        synced_log_ids.values().flatten().filter(|entry| is_proposed_by(entry, &metrics.vote));
    let newest_entry = current_term_entries.copied().filter(makes_quorum).max()?;

    let synced_index = synced_log_ids.get(&node)?.as_ref()?.index();
    let is_lagging = newest_entry.index() > synced_index + PROMISE_LAG_MAX;
    let is_committed = metrics.local_committed.is_some_and(|committed| committed >= newest_entry);
    if is_lagging || is_committed {
        return None;
    }
    Some(newest_entry)
}

impl Replica {
    /// Streams the ids of entries that are committed as soon as `node` has fsynced them. The stream
    /// ends when this node loses its leadership.
    pub(crate) fn promises_to(self: &Arc<Self>, node: NodeId) -> BoxStream<'static, LogId> {
        let subscription = Arc::clone(&self.commit_promises.subscriptions);
        let initial_state = (Arc::clone(self), self.raft.metrics(), None, subscription);
        let promises = stream::unfold(
            initial_state,
            move |(replica, mut metrics, last_promised, subscription)| async move {
                loop {
                    let next_promise = {
                        let current_metrics = metrics.borrow_watched();
                        if current_metrics.state != ServerState::Leader {
                            return None;
                        }
                        newest_entry_to_promise(&current_metrics, node)
                            .filter(|next| Some(*next) > last_promised)
                    };

                    // Don't let a voter commit early if it is out of disk space, or has sent no
                    // recent health report (`None`). The read index would include the promised
                    // entry, so reads would have to wait for that voter.
                    if let Some(next) = next_promise
                        && replica.peer_table.disk_full(node) == Some(false)
                    {
                        replica.commit_promises.record(next);
                        return Some((next, (replica, metrics, Some(next), subscription)));
                    }
                    metrics.changed().await.ok()?;
                }
            },
        );
        promises.boxed()
    }

    /// While this node follows a distant leader, subscribes to its promises, and commits those
    /// entries locally.
    pub(crate) async fn run_promise_subscriber(&self) {
        let mut leadership = self.watch_leadership();
        loop {
            let current = leadership.borrow_and_update().clone();
            let subscription = async {
                match &current.role {
                    Role::Follower { leader, member } => {
                        self.subscribe_to_promises(*leader, member).await
                    }
                    Role::Leader | Role::Nobody => std::future::pending().await,
                }
            };

            let leader_change = leadership.wait_for(|new| new.has_leader_changed(&current));
            tokio::select! {
                biased;
                changed = leader_change => if changed.is_err() { return },
                () = subscription => {}
            }
            self.progress().awaited_replies.stop_retaining();
        }
    }

    async fn subscribe_to_promises(&self, leader: NodeId, member: &Member) {
        loop {
            if self.peer_table.is_remote(leader) {
                match self.peers.promises(leader, member).await {
                    Ok(promises) => {
                        let promises = self.peer_table.while_remote(leader, promises);
                        self.commit_promised(promises).await;
                    }
                    Err(error) => tracing::debug!(%error, "can't subscribe to commit promises"),
                }
            } else {
                self.progress().awaited_replies.stop_retaining();
            }
            sleep(RESUBSCRIBE_INTERVAL).await;
        }
    }

    /// Commits entries on this follower ahead of the leader. `promises` yields the entries that
    /// lack only this node for a quorum, so each is committed as soon as this node has fsynced it.
    /// Runs until the stream ends or Raft stops, and then returns `None`.
    async fn commit_promised(&self, mut promises: impl Stream<Item = LogId> + Unpin) -> Option<()> {
        let mut log = self.raft.watch_log_progress();
        let mut promised_log_id = promises.next().await?;
        self.progress().awaited_replies.start_retaining();
        let mut committed_log_id = None;
        // The loop passes each new commit index to openraft in an empty append. It doesn't wait for
        // those appends, because openraft responds only after its next fsync.
        let mut appends = FuturesUnordered::new();

        loop {
            let vote = Vote { leader_id: *promised_log_id.committed_leader_id(), committed: true };
            // Rule 3. `UnsyncedPromise` is a deliberate bug with which tests break it.
            let synced_log_id = if PlantedFault::UnsyncedPromise.is_planted() {
                Some(promised_log_id)
            } else {
                log.get()
                    .filter(|progress| progress.vote == vote)
                    .and_then(|progress| progress.last_log_id)
            };

            // Commit up to the newest entry that the leader allows this node to commit early, and
            // that this node has fsynced.
            let leader_commit =
                synced_log_id.min(Some(promised_log_id)).filter(|id| is_proposed_by(id, &vote));
            if leader_commit > committed_log_id {
                committed_log_id = leader_commit;
                // Pass the new commit index to the local openraft in an empty append. Without a
                // `prev_log_id`, the append can't conflict with the log, and has no other effect.
                let entries = Vec::new();
                let append = AppendRequest { vote, prev_log_id: None, entries, leader_commit };
                appends.push(self.raft.append_entries(append));
            }

            tokio::select! {
                biased;
                Some(_) = appends.next() => {}
                next = promises.next() => promised_log_id = next?,
                changed = log.changed(), if committed_log_id < Some(promised_log_id) => {
                    changed.ok()?;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{RaftMembership, StoredMembership, log_id, vote};

    /// Returns the metrics of node 1, which leads in term 2 from entry 10 on. `synced` holds each
    /// voter's last fsynced index.
    fn leader_metrics(
        synced: &[u64],
        configs: Vec<BTreeSet<NodeId>>,
        membership_index: u64,
    ) -> RaftMetrics<TypeConfig> {
        let id = |index| if index < 10 { log_id(1, 3, index) } else { log_id(2, 1, index) };
        let membership = RaftMembership::new_with_defaults(configs, []);

        let mut metrics = RaftMetrics::new_initial(1);
        metrics.vote = vote(2, 1, true);
        metrics.local_committed = Some(id(5));
        metrics.membership_config =
            Arc::new(StoredMembership::new(Some(id(membership_index)), membership));
        metrics.replication =
            Some((1..).zip(synced.iter().map(|index| Some(id(*index)))).collect());
        metrics
    }

    fn promised_index(synced: &[u64], node: NodeId) -> Option<u64> {
        let voters = (1..=synced.len() as NodeId).collect();
        newest_entry_to_promise(&leader_metrics(synced, vec![voters], 0), node).map(|id| id.index())
    }

    #[test]
    fn follower_may_commit_before_the_leader_if_its_own_fsync_completes_the_quorum() {
        assert_eq!(promised_index(&[20, 12, 11], 3), Some(20));
        assert_eq!(promised_index(&[20, 18, 12, 11, 10], 5), Some(18));
        assert_eq!(promised_index(&[20, 18, 12, 11, 10], 2), Some(12));
    }

    #[test]
    fn learner_or_lagging_follower_may_not_commit_before_the_leader() {
        assert_eq!(promised_index(&[9, 5, 5], 2), None);
        assert_eq!(promised_index(&[11 + PROMISE_LAG_MAX, 10, 10], 2), None);
        assert_eq!(
            newest_entry_to_promise(
                &leader_metrics(&[20, 12, 12, 12], vec![[1, 2, 3].into()], 0),
                4
            ),
            None
        );
    }

    #[test]
    fn follower_may_not_commit_before_the_leader_during_a_membership_change() {
        let old_voters = BTreeSet::from([1, 2, 3]);
        let new = BTreeSet::from([1, 2]);
        assert_eq!(
            newest_entry_to_promise(
                &leader_metrics(&[20, 12, 12], vec![old_voters.clone()], 15),
                2
            ),
            None
        );
        assert_eq!(
            newest_entry_to_promise(&leader_metrics(&[20, 12, 12], vec![old_voters, new], 0), 2),
            None
        );
    }
}
