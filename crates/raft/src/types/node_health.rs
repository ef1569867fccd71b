//! Whether this node may serve requests, and the reason if it may not.

use std::sync::Arc;

/// Whether this node may serve.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeHealth {
    /// The node may serve.
    Serving,
    /// The node's clock differs so much from the voters' median that the node must not lead.
    /// `skew_ms` is positive if the clock is ahead.
    ClockSkewed { skew_ms: i64 },
    /// The node serves no requests, because its state differs from the majority's, or because no
    /// majority agrees on the state.
    Fenced(Arc<str>),
    /// The node was removed from its cluster, and no longer takes part in it: it serves nothing.
    Removed(Arc<str>),
    /// The node's disk or log failed: it serves nothing, and must be restarted or replaced.
    Failed(Arc<str>),
    /// The node is stopping.
    Stopping,
}
