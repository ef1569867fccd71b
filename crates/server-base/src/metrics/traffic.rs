//! The last hour of this node's traffic, for the console's charts. It is only in memory.
//!
//! Each node takes a sample whenever its wall clock reaches a multiple of the sampling interval, so
//! the samples of different nodes can be added up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_raft::{Clock, DurationHistogram};
use jeton_wire::pb::admin_v1::TrafficSample;
use parking_lot::Mutex;

use super::Metrics;

const SAMPLE_INTERVAL_MS: u64 = 10_000;
const RETENTION_MS: u64 = 3_600_000;
/// The delay before a sample is displayed, which gives all nodes time to take their samples for the
/// same interval.
const SETTLE_DELAY_MS: u64 = 1_000;

/// The samples of one node.
#[derive(Default)]
pub struct TrafficHistory {
    samples: Mutex<VecDeque<TrafficSample>>,
    clock: OnceLock<Arc<dyn Clock>>,
}

impl TrafficHistory {
    /// Takes a traffic sample at each interval, until the future is dropped.
    pub async fn run(metrics: Arc<Metrics>, clock: Arc<dyn Clock>) {
        let clock = metrics.traffic.clock.get_or_init(|| clock);
        let mut previous = totals(&metrics);
        loop {
            // The previous sleep may have ended slightly before the sampling time on the wall
            // clock. Add a margin when computing the next sampling time, so that the same time
            // isn't sampled twice.
            let now = clock.wall().0;
            let at_unix_ms = (now + SETTLE_DELAY_MS).next_multiple_of(SAMPLE_INTERVAL_MS);
            tokio::time::sleep(Duration::from_millis(at_unix_ms - now)).await;

            // A sample is the difference between the current and the previous totals.
            let total = totals(&metrics);
            let mut sample = TrafficSample { at_unix_ms, ..total.clone() };
            combine(&mut sample, &previous, u64::saturating_sub);
            previous = total;

            // Drop expired samples, and samples from the future in case the clock was set back.
            let mut samples = metrics.traffic.samples.lock();
            samples.retain(|old| {
                old.at_unix_ms < at_unix_ms && at_unix_ms < old.at_unix_ms + RETENTION_MS
            });
            samples.push_back(sample);
        }
    }

    /// This node's samples.
    pub fn local_samples(&self) -> Vec<TrafficSample> {
        self.samples.lock().iter().cloned().collect()
    }

    /// Returns the current time of the sampling clock.
    pub fn now(&self) -> UnixMs {
        self.clock.get().map(|clock| clock.wall()).unwrap_or_default()
    }
}

/// Adds up the samples of several nodes for each interval, and replaces each latency histogram with
/// its 50th and 99th percentiles.
pub fn sum(samples: Vec<TrafficSample>, now: UnixMs) -> Vec<TrafficSample> {
    let mut sums = BTreeMap::<u64, TrafficSample>::new();
    let window = now.0.saturating_sub(RETENTION_MS)..=now.0.saturating_sub(SETTLE_DELAY_MS);
    for sample in samples.iter().filter(|sample| window.contains(&sample.at_unix_ms)) {
        let sum = sums.entry(sample.at_unix_ms).or_default();
        combine(sum, sample, u64::saturating_add);
        // Every node counts all logins of the cluster, so these must not be added up.
        sum.active_logins = sum.active_logins.max(sample.active_logins);
    }

    let finish_sample = |(at_unix_ms, sum): (u64, TrafficSample)| TrafficSample {
        at_unix_ms,
        p50_micros: percentile(&sum.calls_by_duration, 0.5),
        p99_micros: percentile(&sum.calls_by_duration, 0.99),
        calls_by_duration: Vec::new(),
        ..sum
    };
    sums.into_iter().map(finish_sample).collect()
}

/// Returns the cumulative counts since the node started.
fn totals(metrics: &Metrics) -> TrafficSample {
    // The latency histograms lack the calls that fail before they start, such as denied calls.
    let failures = metrics.operations.failures();
    let mut total = TrafficSample {
        calls: metrics.operations.completed() + failures + metrics.redis.latencies.count(),
        failures,
        active_logins: metrics
            .logins
            .newest()
            .map(|counts| counts.values().map(|logins| logins.families).sum()),
        ..TrafficSample::default()
    };

    // Operations that wait for locks would distort the percentiles.
    let histograms = metrics.latencies.histograms_without_lock_waits();
    for durations in histograms.chain([&metrics.redis.latencies]) {
        let calls = durations.count();
        let buckets = durations.cumulative_counts().map(|(_, calls)| calls);
        // The total becomes the last bucket, like `+Inf` in Prometheus.
        let calls_by_duration = buckets.chain([calls]).collect();
        let histogram_sample = TrafficSample { calls_by_duration, ..TrafficSample::default() };
        combine(&mut total, &histogram_sample, u64::saturating_add);
    }
    total
}

/// Adds or subtracts the counts of `other`, depending on `operator`.
fn combine(into: &mut TrafficSample, other: &TrafficSample, operator: fn(u64, u64) -> u64) {
    into.calls = operator(into.calls, other.calls);
    into.failures = operator(into.failures, other.failures);

    let bucket_counts = &mut into.calls_by_duration;
    bucket_counts.resize(bucket_counts.len().max(other.calls_by_duration.len()), 0);
    for (count, other_count) in bucket_counts.iter_mut().zip(&other.calls_by_duration) {
        *count = operator(*count, *other_count);
    }
}

/// Estimates a percentile in microseconds by linear interpolation within a histogram bucket, as
/// Prometheus does. The last element of `cumulative_counts` is the total number of calls.
fn percentile(cumulative_counts: &[u64], quantile: f64) -> u32 {
    let Some(total) = cumulative_counts.last().filter(|total| **total > 0) else { return 0 };
    let rank = *total as f64 * quantile;

    let mut lower_micros = 0.0_f64;
    let mut lower_count = 0.0_f64;
    // The empty histogram only supplies the buckets' bounds.
    for ((bound, _), calls) in
        DurationHistogram::default().cumulative_counts().zip(cumulative_counts)
    {
        let upper_micros = bound.as_micros() as f64;
        let upper_count = *calls as f64;
        if upper_count >= rank {
            let fraction = (rank - lower_count) / (upper_count - lower_count);
            return (lower_micros + (upper_micros - lower_micros) * fraction).round() as u32;
        }
        lower_micros = upper_micros;
        lower_count = upper_count;
    }
    lower_micros as u32
}

#[cfg(test)]
mod tests {
    use jeton_wire::pb::v1;

    use super::*;

    #[test]
    fn denied_call_counts_as_a_call_and_as_a_failure() {
        let metrics = Metrics::default();
        let denial = v1::operation_result::Response::Failure(v1::Failure::default());
        metrics.operations.count(&[v1::OperationResult { tag: 1, response: Some(denial) }]);

        let total = totals(&metrics);
        assert_eq!((total.calls, total.failures), (1, 1));
    }

    #[test]
    fn latency_percentiles_are_computed_over_the_calls_of_all_nodes_together() {
        let sample = |at_unix_ms, calls, micros| {
            let metrics = Metrics::default();
            (0..calls).for_each(|_| metrics.redis.count("get", Duration::from_micros(micros)));
            TrafficSample { at_unix_ms, ..totals(&metrics) }
        };

        let samples =
            vec![sample(10_000, 80, 700), sample(10_000, 20, 7_000), sample(20_000, 1, 1)];
        let [only] = &sum(samples, UnixMs(20_500))[..] else {
            panic!("only the first interval is old enough")
        };
        assert_eq!((only.calls, only.p50_micros, only.p99_micros), (100, 813, 9_750));
    }
}
