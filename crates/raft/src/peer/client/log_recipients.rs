//! Nodes that the log may be sent to.
//!
//! openraft sends its log to a new learner as soon as the leader has written the addition. If that
//! leader loses leadership before a majority has the entry, the cluster never had this member, but
//! the new node has a log and a vote: it looks like a member that was removed, and could not be
//! added again. So a new node receives nothing until its addition is committed. Then every later
//! leader knows it. The addition doesn't need its response, since a learner has no vote.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::connect::PeerCallError;
use crate::types::{NodeId, StoredMembership};

/// The nodes that the log may be sent to: those whose addition is committed.
#[derive(Default)]
pub(crate) struct LogRecipients {
    /// `None` until the members are known.
    nodes: watch::Sender<Option<BTreeSet<NodeId>>>,
}

impl LogRecipients {
    /// Updates the recipients from the memberships. `newest` may not be committed yet.
    pub(crate) fn update(&self, newest: &StoredMembership, committed: &StoredMembership) {
        // A voter was a learner before, or is one of the first members.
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
    pub(crate) async fn wait(
        &self,
        node: NodeId,
        address: &str,
        max_wait: Duration,
    ) -> Result<(), PeerCallError> {
        let mut nodes = self.nodes.subscribe();
        let admitted = nodes.wait_for(|nodes| nodes.as_ref().is_none_or(|ids| ids.contains(&node)));
        match timeout(max_wait, admitted).await {
            Ok(_) => Ok(()),
            Err(_) => Err(PeerCallError::unreachable(address, "its addition is not committed yet")),
        }
    }
}
