//! Nodes that the log may be sent to.
//!
//! openraft replicates to a new learner as soon as the leader has appended the membership change.
//! If that leader is deposed before the change is committed, the cluster never had this member. But
//! the new node would have a log and a vote, so it would look like a removed member, and could not
//! be added again.
//!
//! A new node therefore receives nothing until the change that adds it is committed, after which
//! every later leader knows the node. The change can commit without the new node, because a learner
//! doesn't count towards the majority.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::connect::PeerCallError;
use crate::types::{NodeId, StoredMembership};

/// The nodes that the log may be sent to: those whose addition is committed.
#[derive(Default)]
pub(crate) struct LogRecipients {
    /// The ids of the nodes to which the log may be sent, or `None` until the cluster's members are
    /// known.
    nodes: watch::Sender<Option<BTreeSet<NodeId>>>,
}

impl LogRecipients {
    /// Updates the recipients from the memberships. `newest` may not be committed yet.
    pub(crate) fn update(&self, newest: &StoredMembership, committed: &StoredMembership) {
        // The log may be sent to every voter of the newest membership, even if that membership is
        // not committed yet. Each voter already belongs to the cluster, as a former learner or as
        // an initial member.
        let nodes = newest.voter_ids().chain(committed.nodes().map(|(node, _)| *node)).collect();
        self.nodes.send_if_modified(|known| {
            let changed = known.as_ref() != Some(&nodes);
            if changed {
                *known = Some(nodes);
            }
            changed
        });
    }

    /// Waits until the log may be sent to `node`. `address` is only used in the timeout error.
    /// Returns at once while the cluster's members are not known yet.
    pub(crate) async fn wait_until_allowed(
        &self,
        node: NodeId,
        address: &str,
        max_wait: Duration,
    ) -> Result<(), PeerCallError> {
        let mut nodes = self.nodes.subscribe();
        let wait_for_node =
            nodes.wait_for(|nodes| nodes.as_ref().is_none_or(|ids| ids.contains(&node)));
        match timeout(max_wait, wait_for_node).await {
            Ok(_) => Ok(()),
            Err(_) => Err(PeerCallError::unreachable(address, "its addition is not committed yet")),
        }
    }
}
