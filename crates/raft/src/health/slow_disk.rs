//! Detects a disk on which every fsync is slow, or many are very slow.
//!
//! Such a member never falls far behind, because each fsync covers all entries that have arrived.
//! But once the cluster needs it for a majority, elections and writes are slow.

use std::time::Duration;

use jeton_core::health::ProblemKind;
use tokio::time::Instant;

use crate::time::flapping::FlapDetector;
use crate::types::alarm::Alarm;
use crate::types::durations::DurationHistogram;

/// A disk is reported once all its writes have been slow for this long.
const SLOW_PERIOD_MIN: Duration = Duration::from_secs(9);
/// The usual time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the latency of the appends to this node's log.
#[derive(Default)]
pub(super) struct SlowDiskDetector {
    append_count: u64,
    total_latency: Duration,
    slow_since: Option<Instant>,
    stalls: FlapDetector,
    /// The latest latency that was too high.
    slow_latency: Duration,
    is_reported: bool,
}

impl SlowDiskDetector {
    /// Compares the appends that have finished since the last call with `latency_max`.
    pub(super) fn sample(
        &mut self,
        appends: &DurationHistogram,
        latency_max: Duration,
        now: Instant,
    ) {
        let append_count = appends.count();
        if append_count == self.append_count {
            return;
        }
        let total_latency = appends.sum();
        let new_appends = (append_count - self.append_count) as f64;
        let latency = total_latency.saturating_sub(self.total_latency).div_f64(new_appends);
        self.append_count = append_count;
        self.total_latency = total_latency;

        self.slow_since = (latency > latency_max).then(|| self.slow_since.unwrap_or(now));
        let is_lasting = self.slow_since.is_some_and(|since| now - since >= SLOW_PERIOD_MIN);
        self.stalls.record(latency > latency_max * 2, latency.max(SAMPLE_INTERVAL));
        self.is_reported = is_lasting || self.stalls.is_flapping();
        if latency > latency_max {
            self.slow_latency = latency;
        }
    }

    pub(super) fn alarm(&self) -> Option<Alarm> {
        let latency_ms = self.is_reported.then_some(self.slow_latency)?.as_millis();
        let description = format!(
            "its disk takes {latency_ms} ms for a write, which delays writes and elections"
        );
        Some(Alarm::new(ProblemKind::DiskSlow, description))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_reported_after(latencies_ms: &[u64]) -> bool {
        let mut detector = SlowDiskDetector::default();
        let appends = DurationHistogram::default();
        let mut now = Instant::now();
        for latency in latencies_ms.iter().copied().map(Duration::from_millis) {
            now += latency;
            appends.add(latency);
            detector.sample(&appends, Duration::from_millis(400), now);
        }
        detector.alarm().is_some()
    }

    #[test]
    fn disk_is_reported_while_all_or_many_of_its_writes_are_slow() {
        assert!(is_reported_after(&[2_500, 2_500, 1, 2_500, 1, 1, 2_500, 1]));
        assert!(is_reported_after(&[2_000; 6]));
        assert!(!is_reported_after(&[300; 100]));
        assert!(!is_reported_after(&[1, 60_000]), "a single stall is over when it is measured");
        assert!(!is_reported_after(&[5_000, 5_000, 5_000, 1]));
    }
}
