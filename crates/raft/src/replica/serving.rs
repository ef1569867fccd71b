//! Whether this node may serve. All changes of its [`NodeHealth`] are in this file.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use jeton_core::ids::millis;
use tokio::sync::watch;

use super::Replica;
use crate::types::node_health::NodeHealth;

impl Replica {
    pub(crate) fn health(&self) -> NodeHealth {
        self.health.borrow().clone()
    }

    pub(crate) fn watch_health(&self) -> watch::Receiver<NodeHealth> {
        self.health.subscribe()
    }

    /// Returns the reason why this node must not serve, or `None` if it may.
    pub(crate) fn not_serving_reason(&self) -> Option<Arc<str>> {
        match &*self.health.borrow() {
            NodeHealth::Serving | NodeHealth::ClockSkewed { .. } | NodeHealth::Stopping => None,
            NodeHealth::Removed(why) | NodeHealth::Fenced(why) | NodeHealth::Failed(why) => {
                Some(Arc::clone(why))
            }
        }
    }

    /// Marks this node as shutting down gracefully.
    pub(crate) fn begin_shutdown(&self) {
        self.health.send_replace(NodeHealth::Stopping);
    }

    /// Stops serving until this node is restarted or replaced.
    pub(crate) fn fail(&self, reason: impl Into<Arc<str>>) {
        self.health.send_replace(NodeHealth::Failed(reason.into()));
    }

    /// Marks this node as outdated: it has lost log entries that it had acknowledged. Returns
    /// `true` to the first caller, which must then call [`Self::fail`]. An outdated node isn't
    /// marked as failed automatically when openraft stops.
    pub(crate) fn record_outdated(&self) -> bool {
        !self.is_outdated.swap(true, Ordering::AcqRel)
    }

    /// Marks this node as failed, unless it is stopping, is outdated or has already failed.
    pub(super) fn record_consensus_stopped(&self, reason: &str) {
        if self.is_outdated.load(Ordering::Acquire) {
            return;
        }
        self.health.send_if_modified(|health| {
            let is_new_failure = !matches!(health, NodeHealth::Stopping | NodeHealth::Failed(_));
            if is_new_failure {
                tracing::error!(why = %reason, "consensus stopped");
                *health = NodeHealth::Failed(reason.into());
            }
            is_new_failure
        });
    }

    /// Records this node's clock skew from the voters' median. A node with excessive skew may not
    /// lead.
    pub(crate) fn record_clock_skew(&self, skew_ms: i64) {
        let is_skewed = skew_ms.unsigned_abs() > millis(self.config.clock_skew_max);
        self.health.send_if_modified(|health| {
            if !matches!(health, NodeHealth::Serving | NodeHealth::ClockSkewed { .. }) {
                return false;
            }

            let new_health =
                if is_skewed { NodeHealth::ClockSkewed { skew_ms } } else { NodeHealth::Serving };
            let changed = *health != new_health;
            *health = new_health;
            changed
        });
    }

    /// Stops serving calls, because this node's state may have diverged from that of the other
    /// members.
    pub(crate) fn fence(&self, reason: String) {
        self.health.send_if_modified(|health| {
            if !matches!(health, NodeHealth::Serving | NodeHealth::ClockSkewed { .. }) {
                return false;
            }

            tracing::error!(why = %reason, "this node has stopped serving");
            *health = NodeHealth::Fenced(reason.into());
            true
        });
    }

    /// Stops consensus, since this node was removed from its cluster.
    pub(crate) async fn stop_after_removal(&self, reason: String) {
        let changed = self.health.send_if_modified(|health| {
            let changed = !matches!(
                health,
                NodeHealth::Stopping | NodeHealth::Failed(_) | NodeHealth::Removed(_)
            );
            if changed {
                tracing::warn!("{reason}");
                *health = NodeHealth::Removed(reason.into());
            }
            changed
        });

        if changed && let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "consensus did not stop cleanly");
        }
    }
}
