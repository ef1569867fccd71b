//! The cluster's time, which may differ from that of this machine.

use jeton_client::UnixMs;
use jeton_core::ids::{DurationMs, millis};
use tokio::time::{Duration, Instant};

/// Converts between cluster time and local instants, using one reading of both clocks.
#[derive(Clone, Copy)]
pub struct ClusterClock(pub UnixMs, pub Instant);

impl ClusterClock {
    pub fn time_at(self, instant: Instant) -> UnixMs {
        self.0.plus(DurationMs(millis(instant.duration_since(self.1))))
    }

    /// Converts cluster time to a local instant. For a time before this `ClusterClock` was read
    /// from the cluster, returns the instant of that reading.
    pub fn to_instant(self, time: UnixMs) -> Instant {
        self.1 + Duration::from_millis(time.since(self.0).0)
    }

    pub fn now(self) -> UnixMs {
        self.time_at(Instant::now())
    }
}
