//! The results of `jeton bench revoke`.

use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;

use super::RunResult;
use super::load::Sample;
use crate::bench::report::{as_f64, per, rounded};
use jeton_cli_base::output::Printout;
use jeton_cli_base::output::numbers::latency;

/// The maximum number of errors to print.
const PRINTED_MAX: usize = 10;

/// When each step happened, since the run began.
#[derive(Debug, Clone, Copy)]
pub struct Timeline {
    /// The measurement began.
    pub clock: Duration,
    /// The revocation was sent.
    pub asked: Duration,
    /// The revocation was acknowledged.
    pub answered: Duration,
    /// The sweep had ended.
    pub swept: Duration,
    /// The measurement ended.
    pub end: Duration,
}

/// The errors that the benchmark found.
#[derive(Debug, Default)]
pub struct Findings {
    /// Number of responses that reported a family as revoked.
    pub refused: u64,
    /// Families that moved into the revoked range after the revocation.
    pub moved_in: u64,
    /// Matching families that were rotated or validated after the revocation.
    wrongly_saved: u64,
    /// Families outside the revoked range that were refused or revoked.
    wrongly_killed: u64,
    /// The messages of the first errors.
    pub wrong: Vec<String>,
    others: u64,
}

impl Findings {
    /// Records the result for a family that must be revoked.
    pub fn saved(&mut self, wrong: Option<String>) {
        self.wrongly_saved += u64::from(wrong.is_some());
        self.keep(wrong);
    }

    /// Records the result for a family that must be active.
    pub fn killed(&mut self, wrong: Option<String>) {
        self.wrongly_killed += u64::from(wrong.is_some());
        self.keep(wrong);
    }

    /// Records any other error.
    pub fn record_error(&mut self, error: String) {
        self.others += 1;
        self.keep(Some(error));
    }

    fn keep(&mut self, wrong: Option<String>) {
        if self.wrong.len() < PRINTED_MAX {
            self.wrong.extend(wrong);
        }
    }

    /// Returns whether there were no errors.
    pub fn is_right(&self) -> bool {
        self.wrongly_saved + self.wrongly_killed + self.others == 0
    }
}

/// Statistics of the rotations in a time window.
struct Window {
    seconds: f64,
    rotations_per_s: f64,
    p50_us: u64,
    p99_us: u64,
    max_us: u64,
    /// The longest time without a successful rotation.
    longest_gap_ms: f64,
}

impl Window {
    /// Summarises the window from `from` to `to`. `samples` must be sorted by completion time.
    fn of(samples: &[Sample], from: Duration, to: Duration) -> Result<Self> {
        let first = samples.partition_point(|sample| sample.at < from);
        let last = samples.partition_point(|sample| sample.at < to);
        let samples = &samples[first..last];
        let mut latencies = Histogram::<u64>::new(3)?;
        let mut gap = Duration::ZERO;
        let mut before = from;
        for sample in samples {
            latencies.record(u64::try_from(sample.took.as_micros())?.max(1))?;
            gap = gap.max(sample.at - before);
            before = sample.at;
        }
        let seconds = (to - from).as_secs_f64();
        Ok(Self {
            seconds: rounded(seconds),
            rotations_per_s: per(as_f64(latencies.len()), seconds),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
            max_us: latencies.max(),
            longest_gap_ms: rounded(gap.max(to - before).as_secs_f64() * 1_000.0),
        })
    }

    fn printout(&self, name: &str) -> Printout {
        Printout::default()
            .cells([
                name.to_owned(),
                format!("{:.1}", self.seconds),
                format!("{:.0}", self.rotations_per_s),
                latency(self.p50_us),
                latency(self.p99_us),
                latency(self.max_us),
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
pub fn printout(result: &RunResult, findings: &Findings, durability: String) -> Result<Printout> {
    let mut samples = result.samples.clone();
    samples.sort_unstable_by_key(|sample| sample.at);
    let Timeline { clock, asked, answered, swept, end } = result.timeline;
    let before = Window::of(&samples, clock, asked)?;
    // From the request for the revocation until its sweep ended.
    let during = Window::of(&samples, asked, swept)?;
    let after = Window::of(&samples, swept, end)?;
    let during_per_before = per(during.rotations_per_s, before.rotations_per_s);
    let after_per_before = per(after.rotations_per_s, before.rotations_per_s);
    let revoked = result.inside.len();
    let families = result.inside.len() + result.outside.len();
    // Duration of the call itself.
    let revoke_ms = rounded((answered - asked).as_secs_f64() * 1_000.0);
    // The sweep is timed by the cluster's clock.
    let sweep_s = rounded(result.swept_in.as_secs_f64());
    let swept_per_s = per(as_f64(result.sweep.families), result.swept_in.as_secs_f64());
    let Findings { refused, moved_in, wrongly_saved, wrongly_killed, .. } = findings;
    let headings = ["", "SECONDS", "ROTATIONS/S", "P50", "P99", "LONGEST", "GAP"];
    Ok(Printout::under(headings)
        .json("families", families)
        .json("revoked", revoked)
        .part("before", before.printout("before"))
        .part("during", during.printout("during"))
        .part("after", after.printout("after"))
        .json("during_per_before", during_per_before)
        .json("after_per_before", after_per_before)
        .note(format!(
            "Speed during the sweep: {during_per_before:.2} of before; after it: \
             {after_per_before:.2}."
        ))
        .json("revoke_ms", revoke_ms)
        .json("sweep_s", sweep_s)
        .json("swept_families_per_s", swept_per_s)
        .note(format!(
            "Revoked: {revoked} of {families} families, in {revoke_ms:.1} ms; swept in \
             {sweep_s:.1} s, {swept_per_s:.0} a second."
        ))
        .json("refused", *refused)
        .json("moved_in", *moved_in)
        .json("wrongly_saved", *wrongly_saved)
        .json("wrongly_killed", *wrongly_killed)
        .note(format!(
            "{refused} refusals; {moved_in} families moved in later. Wrongly kept: \
             {wrongly_saved}, wrongly revoked: {wrongly_killed}."
        ))
        .note(format!("Durability: {durability}."))
        .json("durability", durability))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_counts_what_was_answered_in_it_and_its_silence() {
        let sample = |at, took| {
            let at = Duration::from_millis(at);
            let took = Duration::from_micros(took);
            Sample { at, took }
        };
        let samples = [sample(5, 9), sample(10, 1), sample(20, 3), sample(60, 2), sample(100, 9)];
        let window =
            Window::of(&samples, Duration::from_millis(10), Duration::from_millis(100)).unwrap();
        assert_eq!(
            serde_json::to_string(&window.printout("before")).unwrap(),
            "{\"seconds\":0.09,\"rotations_per_s\":33.3333,\"p50_us\":2,\"p99_us\":3,\
             \"max_us\":3,\"longest_gap_ms\":40.0}"
        );
        // A gap at the start or the end of the window counts too.
        let from = Duration::from_millis(61);
        let to = Duration::from_millis(200);
        assert_eq!(Window::of(&samples, from, to).unwrap().longest_gap_ms, 100.0);
        let empty = Window::of(&[], from, to).unwrap();
        assert_eq!((empty.rotations_per_s, empty.longest_gap_ms), (0.0, 139.0));
    }

    #[test]
    fn findings_count_all_errors_and_keep_the_first() {
        let mut findings = Findings::default();
        findings.saved(None);
        assert!(findings.is_right());
        for number in 0..20 {
            findings.killed(Some(format!("{number}")));
        }
        findings.saved(Some("saved".to_owned()));
        assert!(!findings.is_right());
        assert_eq!((findings.wrongly_saved, findings.wrongly_killed), (1, 20));
        assert_eq!(findings.wrong.len(), PRINTED_MAX);
    }
}
