//! The clocks that a node reads, and the cluster's clock that the leader makes from them.

pub(crate) mod clock;
pub(crate) mod cluster_clock;
pub(crate) mod work;

use std::time::Duration;

/// A duration in whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
