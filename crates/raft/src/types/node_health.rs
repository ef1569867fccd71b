//! Whether this node may serve, and why not.

use std::sync::Arc;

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
