//! The results of `jeton bench revoke`.

use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;

use super::RunResult;
use super::load::Sample;
use crate::bench::report::{as_f64, rounded, rounded_ratio};
use jeton_cli_base::output::CliOutput;
use jeton_cli_base::output::numbers::format_latency;

/// The maximum number of errors to print.
const PRINTED_ERRORS_MAX: usize = 10;

/// The times of the benchmark's steps, relative to the start of the run.
#[derive(Debug, Clone, Copy)]
pub struct Timeline {
    /// When the measurement began.
    pub measurement_start: Duration,
    /// When the revocation request was sent.
    pub requested_at: Duration,
    /// When the cluster acknowledged the revocation.
    pub acknowledged_at: Duration,
    /// When the benchmark saw that the revocation's sweep had finished.
    pub swept_at: Duration,
    /// When the measurement ended.
    pub end: Duration,
}

/// The results of verifying all families after the run.
#[derive(Debug, Default)]
pub struct VerificationResults {
    /// Number of responses that reported a family as revoked.
    pub refused: u64,
    /// The number of families that first used an address in the revoked IP range after the
    /// revocation. These families must stay active.
    pub moved_in: u64,
    /// The number of families inside the revoked range that escaped the revocation.
    wrongly_active: u64,
    /// Families outside the revoked range that were refused or revoked.
    wrongly_revoked: u64,
    /// The messages of the first errors.
    pub errors: Vec<String>,
    other_errors: u64,
}

impl VerificationResults {
    /// Records the result for a family that must be revoked.
    pub fn record_inside(&mut self, error: Option<String>) {
        if let Some(error) = error {
            self.wrongly_active += 1;
            self.push_error(error);
        }
    }

    /// Records the result for a family that must be active.
    pub fn record_outside(&mut self, error: Option<String>) {
        if let Some(error) = error {
            self.wrongly_revoked += 1;
            self.push_error(error);
        }
    }

    /// Records an error that concerns no single family.
    pub fn record_error(&mut self, error: String) {
        self.other_errors += 1;
        self.push_error(error);
    }

    fn push_error(&mut self, error: String) {
        if self.errors.len() < PRINTED_ERRORS_MAX {
            self.errors.push(error);
        }
    }

    /// Returns whether there were no errors.
    pub fn is_ok(&self) -> bool {
        self.wrongly_active + self.wrongly_revoked + self.other_errors == 0
    }
}

/// Statistics of the rotations in a time window.
struct WindowStats {
    seconds: f64,
    rotations_per_s: f64,
    p50_us: u64,
    p99_us: u64,
    max_us: u64,
    /// The longest time without a successful rotation.
    longest_gap_ms: f64,
}

impl WindowStats {
    /// Summarises the window from `from` to `to`. `samples` must be sorted by completion time.
    fn new(samples: &[Sample], from: Duration, to: Duration) -> Result<Self> {
        let start_index = samples.partition_point(|sample| sample.completed_at < from);
        let end_index = samples.partition_point(|sample| sample.completed_at < to);
        let samples = &samples[start_index..end_index];

        // The histogram keeps three significant digits.
        let mut latencies = Histogram::<u64>::new(3)?;
        let mut longest_gap = Duration::ZERO;
        let mut previous_completion = from;
        for sample in samples {
            latencies.record(u64::try_from(sample.latency.as_micros())?.max(1))?;
            longest_gap = longest_gap.max(sample.completed_at - previous_completion);
            previous_completion = sample.completed_at;
        }

        let seconds = (to - from).as_secs_f64();
        Ok(Self {
            seconds: rounded(seconds),
            rotations_per_s: rounded_ratio(as_f64(latencies.len()), seconds),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
            max_us: latencies.max(),
            longest_gap_ms: rounded(
                longest_gap.max(to - previous_completion).as_secs_f64() * 1_000.0,
            ),
        })
    }

    fn output(&self, name: &str) -> CliOutput {
        CliOutput::default()
            .cells([
                name.to_owned(),
                format!("{:.1}", self.seconds),
                format!("{:.0}", self.rotations_per_s),
                format_latency(self.p50_us),
                format_latency(self.p99_us),
                format_latency(self.max_us),
                format!("{:.1} ms", self.longest_gap_ms),
            ])
            .json("seconds", self.seconds)
            .json("rotations_per_s", self.rotations_per_s)
            .json("p50_us", self.p50_us)
            .json("p99_us", self.p99_us)
            .json("max_us", self.max_us)
            .json("longest_gap_ms", self.longest_gap_ms)
    }
}

/// Formats the results of a run.
pub fn output(
    result: &RunResult,
    findings: &VerificationResults,
    durability: String,
) -> Result<CliOutput> {
    let mut samples = result.samples.clone();
    samples.sort_unstable_by_key(|sample| sample.completed_at);

    let Timeline { measurement_start, requested_at, acknowledged_at, swept_at, end } =
        result.timeline;
    let stats_before_revocation = WindowStats::new(&samples, measurement_start, requested_at)?;
    // The `stats_during_sweep` window starts at the revocation request, and ends when the
    // revocation's sweep finishes.
    let stats_during_sweep = WindowStats::new(&samples, requested_at, swept_at)?;
    let stats_after_sweep = WindowStats::new(&samples, swept_at, end)?;
    let throughput_ratio_during =
        rounded_ratio(stats_during_sweep.rotations_per_s, stats_before_revocation.rotations_per_s);
    let throughput_ratio_after =
        rounded_ratio(stats_after_sweep.rotations_per_s, stats_before_revocation.rotations_per_s);

    let revoked_count = result.families_in_range.len();
    let families = result.families_in_range.len() + result.families_outside_range.len();
    // The latency of the revocation request, without the sweep.
    let revoke_ms = rounded((acknowledged_at - requested_at).as_secs_f64() * 1_000.0);
    // The sweep is timed by the cluster's clock.
    let sweep_s = rounded(result.sweep_duration.as_secs_f64());
    let swept_per_s =
        rounded_ratio(as_f64(result.sweep.families), result.sweep_duration.as_secs_f64());

    let VerificationResults { refused, moved_in, wrongly_active, wrongly_revoked, .. } = findings;
    let headings = ["", "SECONDS", "ROTATIONS/S", "P50", "P99", "LONGEST", "GAP"];
    Ok(CliOutput::with_headings(headings)
        .json("families", families)
        .json("revoked", revoked_count)
        .part("before", stats_before_revocation.output("before"))
        .part("during", stats_during_sweep.output("during"))
        .part("after", stats_after_sweep.output("after"))
        .json("during_per_before", throughput_ratio_during)
        .json("after_per_before", throughput_ratio_after)
        .note(format!(
            "Speed during the sweep: {throughput_ratio_during:.2} of before; after it: \
             {throughput_ratio_after:.2}."
        ))
        .json("revoke_ms", revoke_ms)
        .json("sweep_s", sweep_s)
        .json("swept_families_per_s", swept_per_s)
        .note(format!(
            "Revoked: {revoked_count} of {families} families, in {revoke_ms:.1} ms; swept in \
             {sweep_s:.1} s, {swept_per_s:.0} a second."
        ))
        .json("refused", *refused)
        .json("moved_in", *moved_in)
        .json("wrongly_saved", *wrongly_active)
        .json("wrongly_killed", *wrongly_revoked)
        .note(format!(
            "{refused} refusals; {moved_in} families moved in later. Wrongly kept: \
             {wrongly_active}, wrongly revoked: {wrongly_revoked}."
        ))
        .note(format!("Durability: {durability}."))
        .json("durability", durability))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_statistics_cover_only_rotations_within_the_window() {
        let new_sample = |completed_ms, latency_us| {
            let completed_at = Duration::from_millis(completed_ms);
            let latency = Duration::from_micros(latency_us);
            Sample { completed_at, latency }
        };
        let samples = [
            new_sample(5, 9),
            new_sample(10, 1),
            new_sample(20, 3),
            new_sample(60, 2),
            new_sample(100, 9),
        ];

        let window =
            WindowStats::new(&samples, Duration::from_millis(10), Duration::from_millis(100))
                .unwrap();
        assert_eq!(
            serde_json::to_string(&window.output("before")).unwrap(),
            "{\"seconds\":0.09,\"rotations_per_s\":33.3333,\"p50_us\":2,\"p99_us\":3,\
             \"max_us\":3,\"longest_gap_ms\":40.0}"
        );

        // The time before the window's first rotation, or after its last, also counts as a gap.
        let from = Duration::from_millis(61);
        let window_end = Duration::from_millis(200);
        assert_eq!(WindowStats::new(&samples, from, window_end).unwrap().longest_gap_ms, 100.0);
        let empty_window = WindowStats::new(&[], from, window_end).unwrap();
        assert_eq!((empty_window.rotations_per_s, empty_window.longest_gap_ms), (0.0, 139.0));
    }

    #[test]
    fn verification_counts_every_error_but_stores_only_the_first_messages() {
        let mut findings = VerificationResults::default();
        findings.record_inside(None);
        assert!(findings.is_ok());

        for number in 0..20 {
            findings.record_outside(Some(format!("{number}")));
        }
        findings.record_inside(Some("saved".to_owned()));
        assert!(!findings.is_ok());
        assert_eq!((findings.wrongly_active, findings.wrongly_revoked), (1, 20));
        assert_eq!(findings.errors.len(), PRINTED_ERRORS_MAX);
    }
}
