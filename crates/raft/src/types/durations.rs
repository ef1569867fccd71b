//! Lock-free histograms of durations. Recording a duration only updates two atomic counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds. Longer durations go into an overflow bucket.
const BOUNDS_MICROS: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct DurationHistogram {
    buckets: [AtomicU64; BOUNDS_MICROS.len() + 1],
    sum_micros: AtomicU64,
}

impl DurationHistogram {
    /// Adds a duration.
    pub fn add(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Returns each bucket's upper bound and cumulative count.
    pub fn cumulative_counts(&self) -> impl Iterator<Item = (Duration, u64)> {
        let bounds = BOUNDS_MICROS.iter().map(|micros| Duration::from_micros(*micros));
        bounds.zip(&self.buckets).scan(0, |sum, (bound, bucket)| {
            *sum += bucket.load(Ordering::Relaxed);
            Some((bound, *sum))
        })
    }

    /// Returns the number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Returns the sum of the recorded durations.
    #[must_use]
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_micros.load(Ordering::Relaxed))
    }
}

/// Latency histograms for the stages of an operation. Clones share the same counters.
#[derive(Debug, Default, Clone)]
pub struct StageLatencies {
    /// Time to write and fsync entries to this node's write-ahead log.
    pub log: Arc<DurationHistogram>,
    /// Time from this node's proposal of a batch until it is applied here.
    pub commit: Arc<DurationHistogram>,
    /// Time to confirm a read index with a quorum.
    pub read: Arc<DurationHistogram>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_counts_are_inclusive_and_cumulative() {
        let durations = DurationHistogram::default();
        for micros in [0, 100, 101, 10_000_000, 10_000_001] {
            durations.add(Duration::from_micros(micros));
        }

        let counts: Vec<_> = durations.cumulative_counts().map(|(_, count)| count).collect();
        assert_eq!((counts[0], counts[1], counts[15]), (2, 3, 4));
        assert_eq!((durations.count(), durations.sum().as_micros()), (5, 20_000_202));
    }
}
