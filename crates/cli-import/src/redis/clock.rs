//! The cluster's time, which may differ from that of this machine.

use jeton_client::UnixMs;
use jeton_core::ids::{DurationMs, millis};
use tokio::time::{Duration, Instant};

/// Converts between cluster time and local instants, using one reading of both clocks.
#[derive(Clone, Copy)]
pub struct ClusterClock {
    /// The cluster's time at the instant `read_at`.
    cluster_time: UnixMs,
    read_at: Instant,
}

impl ClusterClock {
    pub fn new(cluster_time: UnixMs, read_at: Instant) -> Self {
        Self { cluster_time, read_at }
    }

    /// Converts a local instant to cluster time.
    pub fn time_at(self, instant: Instant) -> UnixMs {
        self.cluster_time.plus(DurationMs(millis(instant.duration_since(self.read_at))))
    }

    /// Converts cluster time to a local instant. For a time before this `ClusterClock` was read
    /// from the cluster, returns the instant of that reading.
    pub fn to_instant(self, time: UnixMs) -> Instant {
        self.read_at + Duration::from_millis(time.since(self.cluster_time).0)
    }

    pub fn now(self) -> UnixMs {
        self.time_at(Instant::now())
    }
}
