//! Waits until every member has applied a log position, for callers that must know that a
//! revocation is in force on all nodes.

use std::time::Duration;

use futures::future::join_all;
use jeton_core::ids::Position;
use tokio::time::Instant;

use super::ReadCoordinator;
use crate::types::{Member, NodeId};

/// Backoff before retrying an unreachable member.
const APPLIED_QUERY_BACKOFF: Duration = Duration::from_millis(100);

impl ReadCoordinator {
    /// Waits until every member has applied `position`. Returns the members that did not confirm it
    /// before the deadline.
    pub(crate) async fn wait_for_all(
        &self,
        position: Position,
        deadline: Instant,
    ) -> Vec<(NodeId, Member)> {
        let members = self.replica.leadership().members;
        let queries = members.iter().map(|(node, member)| async move {
            let applied = self.wait_for_member(*node, member, position, deadline).await;
            (!applied).then(|| (*node, member.clone()))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    /// Waits until one member has applied `position`. Returns whether it confirmed that in time.
    pub(super) async fn wait_for_member(
        &self,
        node: NodeId,
        member: &Member,
        position: Position,
        deadline: Instant,
    ) -> bool {
        if node == self.replica.id() {
            return self.has_applied(position, deadline).await;
        }

        while Instant::now() < deadline {
            match self.replica.peers().wait_until_applied(node, member, position, deadline).await {
                Ok(applied) => return applied,
                Err(error) => {
                    tracing::debug!(node, %error, "a member did not report what it has applied");
                    tokio::time::sleep(APPLIED_QUERY_BACKOFF).await;
                }
            }
        }
        false
    }
}
