//! Collects a run's measurements and checks them against the guarantees.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use super::bystander::{BystanderMeasurements, CallMeasurement};
use super::connection::Outcome;

/// The limit for the 99th percentile of one tenant's revocation latencies while another tenant
/// sends expensive requests.
const P99_MAX: Duration = Duration::from_millis(250);
/// The number of characters to which the report truncates the reason for a refusal or failure.
const REASON_CHARS_MAX: usize = 110;

/// The measurements for one period of the test: either a phase of expensive requests, or the
/// deletion of that phase's data.
pub struct PeriodMeasurements {
    pub name: String,
    pub started_at: Instant,
    pub elapsed: Duration,
    /// Processor time of all nodes.
    pub cpu: Duration,
    /// The peak memory of each node.
    pub peak_bytes: Vec<u64>,
    pub disk_bytes: Vec<u64>,
    /// The Raft term at the end of the period, if the nodes responded.
    pub term: Option<u64>,
}

impl Display for PeriodMeasurements {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let elapsed = self.elapsed.as_secs_f64();
        let memory = megabytes(&self.peak_bytes);
        let disk = megabytes(&self.disk_bytes);
        let term = self.term.map_or("unknown".to_owned(), |term| term.to_string());
        write!(out, "{name:<24} {elapsed:5.1} s, processors {:4.1} s, ", self.cpu.as_secs_f64())?;
        write!(out, "memory {memory} MB, disk {disk} MB, term {term}")
    }
}

/// The outcome counts for one kind of request.
#[derive(Default)]
struct OutcomeCounts {
    sent: usize,
    answered: usize,
    late: usize,
    /// The number of refusals by the rate limit, which depends on the machine's speed.
    rate_limited: usize,
    refusals_by_reason: BTreeMap<String, usize>,
    lost_requests_by_reason: BTreeMap<String, usize>,
    /// For each reason, the number of requests that were refused while the test data was being
    /// stored.
    refused_setup: BTreeMap<String, usize>,
    max_latency: Duration,
}

/// The latencies and failures of the calls of the tenant that sends only normal requests.
#[derive(Default, Clone)]
struct Latencies {
    sorted_latencies: Vec<Duration>,
    failed: usize,
    first_error: Option<String>,
}

impl Latencies {
    fn add(&mut self, sample: &CallMeasurement) {
        self.sorted_latencies.insert(
            self.sorted_latencies.partition_point(|elapsed| *elapsed < sample.latency),
            sample.latency,
        );
        self.failed += usize::from(sample.error.is_some());
        self.first_error = self.first_error.take().or(sample.error.clone());
    }

    fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.sorted_latencies.len() * percent).div_ceil(100);
        self.sorted_latencies.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl Display for Latencies {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let [p50, p99, max] = [50, 99, 100].map(|percent| self.percentile(percent).as_millis());
        write!(out, "{:>7}{:>7}{p50:>7}{p99:>7}{max:>7}", self.sorted_latencies.len(), self.failed)
    }
}

#[derive(Default)]
pub struct Report {
    pub periods: Vec<PeriodMeasurements>,
    /// The number of clusters that passed the restart check: all nodes had equal state digests,
    /// both before and after they were killed and restarted.
    pub restarts: usize,
    caller_cpu: Duration,
    elapsed: Duration,
    kinds: BTreeMap<&'static str, OutcomeCounts>,
    /// The latencies of the tenant that sends only normal requests, as `[revocations, lock calls]`.
    /// The key is the name of the test period in which the calls were due.
    bystander_latencies: BTreeMap<String, [Latencies; 2]>,
    overall: [Latencies; 2],
    faults: Vec<String>,
}

impl Report {
    pub fn record(&mut self, kind: &'static str, outcome: &Outcome, elapsed: Duration) {
        let counts = self.kinds.entry(kind).or_default();
        counts.sent += 1;
        counts.max_latency = counts.max_latency.max(elapsed);

        match outcome {
            Outcome::Answered => counts.answered += 1,
            Outcome::Late => counts.late += 1,
            Outcome::Refused(reason) => {
                counts.rate_limited += usize::from(outcome.is_rate_limited());
                count_reason(&mut counts.refusals_by_reason, reason);
            }
            Outcome::Lost(reason) => count_reason(&mut counts.lost_requests_by_reason, reason),
        }
    }

    pub fn record_setup_failure(&mut self, kind: &'static str, outcome: Outcome) {
        let counts = self.kinds.entry(kind).or_default();
        match outcome {
            Outcome::Refused(reason) => count_reason(&mut counts.refused_setup, &reason),
            _ => counts.late += 1,
        }
    }

    pub fn record_fault(&mut self, fault: String) {
        println!("{fault}");
        self.faults.push(fault);
    }

    pub fn record_bystander(&mut self, samples: BystanderMeasurements) {
        for (column, samples) in [samples.revocations, samples.locks].iter().enumerate() {
            for sample in samples {
                let next_period_index =
                    self.periods.partition_point(|period| period.started_at <= sample.due);
                let Some(period) = self.periods.get(next_period_index.saturating_sub(1)) else {
                    continue;
                };
                self.bystander_latencies.entry(period.name.clone()).or_default()[column]
                    .add(sample);
                self.overall[column].add(sample);
            }
        }
    }

    pub fn finish(self, elapsed: Duration) -> Self {
        let caller_cpu = clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default();
        Self { elapsed, caller_cpu, ..self }
    }

    /// Returns the violations that always fail the test, because a slow machine can't explain them.
    pub fn faults(&self) -> Vec<String> {
        let mut faults = self.faults.clone();
        for (kind, counts) in &self.kinds {
            let lost_requests = counts.lost_requests_by_reason.iter();
            faults.extend(
                lost_requests
                    .map(|(reason, count)| format!("{kind}: {count} unanswered: {reason}")),
            );
        }

        faults.extend(self.failed_calls(0, "revocations"));
        faults
    }

    /// Returns a message for each period of the test in which lock calls of the tenant with normal
    /// requests failed. These calls can time out merely because the machine is slow: they are Redis
    /// commands, whose deadline a caller can't extend.
    pub fn failed_locks(&self) -> Vec<String> {
        self.failed_calls(1, "locks")
    }

    fn failed_calls(&self, column: usize, call_kind: &str) -> Vec<String> {
        let failure_messages = self.bystander_latencies.iter().filter_map(|(name, columns)| {
            let Latencies { failed, first_error, .. } = &columns[column];
            Some(format!("{name}: {failed} {call_kind} failed: {}", first_error.as_ref()?))
        });
        failure_messages.collect()
    }

    /// If the 99th percentile of all revocation latencies is too high, returns a message that names
    /// the phases of the test in which revocations were slow.
    pub fn slow_revocations(&self) -> Option<String> {
        let p99 = self.overall[0].percentile(99);
        let slow_periods = self
            .bystander_latencies
            .iter()
            .filter(|(_, [calls, _])| calls.percentile(99) >= P99_MAX);
        let slow_period_names =
            slow_periods.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        (p99 >= P99_MAX).then(|| {
            format!(
                "revocations have a p99 of {} ms, and were slow during {slow_period_names}",
                p99.as_millis()
            )
        })
    }

    /// Returns the kinds of expensive requests that put no real load on the cluster, because the
    /// nodes refused to store their test data, or refused even their smallest request.
    pub fn ineffective_kinds(&self) -> Vec<String> {
        let is_ineffective = |counts: &OutcomeCounts| {
            counts.answered + counts.late + counts.rate_limited == 0
                || !counts.refused_setup.is_empty()
        };
        let kinds = self.kinds.iter().filter(|(_, counts)| is_ineffective(counts));
        kinds.map(|(kind, _)| format!("{kind}: the nodes refuse what they should accept")).collect()
    }

    /// Returns, for each node, the highest of the measurements that `values` selects. Considers
    /// only the test periods called `name`, or all periods if `name` is `None`.
    fn peak_values(
        &self,
        name: Option<&str>,
        values: fn(&PeriodMeasurements) -> &[u64],
    ) -> Vec<u64> {
        let mut peaks = Vec::new();
        for period in
            self.periods.iter().filter(|period| name.is_none_or(|name| period.name == name))
        {
            peaks.resize(values(period).len(), 0);
            peaks.iter_mut().zip(values(period)).for_each(|(max, value)| *max = *value.max(max));
        }
        peaks
    }
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        writeln!(out, "\nRequests of the costly tenant")?;
        writeln!(out, "{:24}     sent answered  refused     late     lost  slowest ms", "")?;
        for (kind, counts) in &self.kinds {
            let OutcomeCounts { sent, answered, late, .. } = counts;
            let [refused, lost] = [&counts.refusals_by_reason, &counts.lost_requests_by_reason]
                .map(|reasons| reasons.values().sum::<usize>());
            let max_latency_ms = counts.max_latency.as_millis();
            writeln!(
                out,
                "{kind:24}{sent:9}{answered:9}{refused:9}{late:9}{lost:9}{max_latency_ms:12}"
            )?;

            let reasons = [
                ("", &counts.refusals_by_reason),
                ("lost: ", &counts.lost_requests_by_reason),
                ("setup: ", &counts.refused_setup),
            ];
            for (label, reasons) in reasons {
                reasons
                    .iter()
                    .try_for_each(|(reason, n)| writeln!(out, "{n:10} {label}{reason}"))?;
            }
        }

        let columns = "  calls failed    p50    p99    max";
        writeln!(out, "\n{:36}{:36}Nodes", "The other tenant's revocations, ms", "Its locks, ms")?;
        writeln!(out, "{columns} {columns}  peak MB  during")?;
        let rows =
            self.bystander_latencies.iter().map(|(name, columns)| (Some(name.as_str()), columns));
        for (name, [revocations, locks]) in rows.chain([(None, &self.overall)]) {
            let peak =
                self.peak_values(name, |period| &period.peak_bytes).into_iter().max().unwrap_or(0);
            let name = name.unwrap_or("the whole run");
            writeln!(out, "{revocations} {locks}{:9}  {name}", peak / 1_000_000)?;
        }

        let memory = megabytes(&self.peak_values(None, |period| &period.peak_bytes));
        let disk = megabytes(&self.peak_values(None, |period| &period.disk_bytes));
        writeln!(out, "\nThe nodes used up to {memory} MB of memory, and {disk} MB of disk.")?;

        let nodes_cpu_time = self.periods.iter().map(|period| period.cpu).sum();
        let [elapsed, nodes, callers] =
            [self.elapsed, nodes_cpu_time, self.caller_cpu].map(|duration| duration.as_secs());
        writeln!(
            out,
            "In {elapsed} s, they took {nodes} s of processor time, the callers {callers} s."
        )?;
        writeln!(out, "Clusters that started again, with equal digests: {}.", self.restarts)
    }
}

/// Increments the counter for `reason`, the message of a refusal or failure. Messages that differ
/// only in their numbers share one counter.
fn count_reason(reasons: &mut BTreeMap<String, usize>, reason: &str) {
    let words = reason.split_whitespace().map(|word| {
        if word.starts_with(|letter: char| letter.is_ascii_digit()) { "N" } else { word }
    });
    let reason = words.collect::<Vec<_>>().join(" ").chars().take(REASON_CHARS_MAX).collect();
    *reasons.entry(reason).or_default() += 1;
}

fn megabytes(bytes: &[u64]) -> String {
    bytes.iter().map(|bytes| (bytes / 1_000_000).to_string()).collect::<Vec<_>>().join(", ")
}

#[test]
fn report_names_the_phase_in_which_revocations_were_slow() {
    let started_at = Instant::now();
    let evaluate = |slow_calls: u64| {
        let mut report = Report::default();
        for (name, after_s) in [("first", 0), ("second", 90)] {
            let name = name.to_owned();
            let started_at = started_at + Duration::from_secs(after_s);
            let elapsed = Duration::ZERO;
            let peak_bytes = Vec::new();
            let disk_bytes = Vec::new();
            report.periods.push(PeriodMeasurements {
                name,
                started_at,
                elapsed,
                cpu: elapsed,
                peak_bytes,
                disk_bytes,
                term: None,
            });
        }

        // Simulate one revocation per second. The last `slow_calls` revocations are slow, and fall
        // into the period that is named "second".
        let revocations = (0..100).map(|second| {
            let elapsed = if second >= 100 - slow_calls { P99_MAX } else { P99_MAX / 2 };
            CallMeasurement {
                due: started_at + Duration::from_secs(second),
                latency: elapsed,
                error: None,
            }
        });

        report.record_bystander(BystanderMeasurements {
            revocations: revocations.collect(),
            locks: Vec::new(),
        });
        report.slow_revocations()
    };

    assert_eq!(evaluate(1), None);
    let expected = "revocations have a p99 of 250 ms, and were slow during second";
    assert_eq!(evaluate(2).as_deref(), Some(expected));
}
