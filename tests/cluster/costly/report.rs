//! Collects a run's measurements and checks them against the guarantees.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use super::bystander::{Sample, Samples};
use super::connection::Outcome;

/// The limit for the p99 latency of the bystander's revocations.
const P99_MAX: Duration = Duration::from_millis(250);
/// Reasons are cut to this many characters.
const REASON_CHARS_MAX: usize = 110;

/// The measurements of a phase, or of the cleanup after it.
pub struct Period {
    pub name: String,
    pub begun: Instant,
    pub took: Duration,
    /// Processor time of all nodes.
    pub cpu: Duration,
    /// The peak memory of each node.
    pub peak_bytes: Vec<u64>,
    pub disk_bytes: Vec<u64>,
    /// The Raft term at the end of the period, if the nodes responded.
    pub term: Option<u64>,
}

impl Display for Period {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let took = self.took.as_secs_f64();
        let memory = megabytes(&self.peak_bytes);
        let disk = megabytes(&self.disk_bytes);
        let term = self.term.map_or("unknown".to_owned(), |term| term.to_string());
        write!(out, "{name:<24} {took:5.1} s, processors {:4.1} s, ", self.cpu.as_secs_f64())?;
        write!(out, "memory {memory} MB, disk {disk} MB, term {term}")
    }
}

/// The outcome counts for one kind of request.
#[derive(Default)]
struct Tally {
    sent: usize,
    answered: usize,
    late: usize,
    /// The number of refusals by the rate limit, which depends on the machine's speed.
    paced: usize,
    refused: BTreeMap<String, usize>,
    lost: BTreeMap<String, usize>,
    /// The refused setup requests, counted by reason.
    unstored: BTreeMap<String, usize>,
    slowest: Duration,
}

/// The latencies and failures of the bystander's calls.
#[derive(Default, Clone)]
struct Latencies {
    sorted: Vec<Duration>,
    failed: usize,
    first_error: Option<String>,
}

impl Latencies {
    fn add(&mut self, sample: &Sample) {
        self.sorted.insert(self.sorted.partition_point(|took| *took < sample.took), sample.took);
        self.failed += usize::from(sample.error.is_some());
        self.first_error = self.first_error.take().or(sample.error.clone());
    }

    fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.sorted.len() * percent).div_ceil(100);
        self.sorted.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl Display for Latencies {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let [p50, p99, max] = [50, 99, 100].map(|percent| self.percentile(percent).as_millis());
        write!(out, "{:>7}{:>7}{p50:>7}{p99:>7}{max:>7}", self.sorted.len(), self.failed)
    }
}

#[derive(Default)]
pub struct Report {
    pub periods: Vec<Period>,
    /// The number of clusters whose digests matched before and after a SIGKILL and restart.
    pub restarts: usize,
    own_cpu: Duration,
    took: Duration,
    kinds: BTreeMap<&'static str, Tally>,
    /// Revocations and locks, by the name of the period in which they were due.
    bystander: BTreeMap<String, [Latencies; 2]>,
    overall: [Latencies; 2],
    faults: Vec<String>,
}

impl Report {
    pub fn note(&mut self, kind: &'static str, outcome: &Outcome, took: Duration) {
        let tally = self.kinds.entry(kind).or_default();
        tally.sent += 1;
        tally.slowest = tally.slowest.max(took);
        match outcome {
            Outcome::Answered => tally.answered += 1,
            Outcome::Late => tally.late += 1,
            Outcome::Refused(why) => {
                tally.paced += usize::from(outcome.is_paced());
                count(&mut tally.refused, why);
            }
            Outcome::Lost(why) => count(&mut tally.lost, why),
        }
    }

    pub fn note_unstored(&mut self, kind: &'static str, outcome: Outcome) {
        let tally = self.kinds.entry(kind).or_default();
        match outcome {
            Outcome::Refused(why) => count(&mut tally.unstored, &why),
            _ => tally.late += 1,
        }
    }

    pub fn note_fault(&mut self, fault: String) {
        println!("{fault}");
        self.faults.push(fault);
    }

    pub fn note_bystander(&mut self, samples: Samples) {
        for (column, samples) in [samples.revocations, samples.locks].iter().enumerate() {
            for sample in samples {
                let later = self.periods.partition_point(|period| period.begun <= sample.due);
                let Some(period) = self.periods.get(later.saturating_sub(1)) else { continue };
                self.bystander.entry(period.name.clone()).or_default()[column].add(sample);
                self.overall[column].add(sample);
            }
        }
    }

    pub fn finish(self, took: Duration) -> Self {
        let own_cpu = clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default();
        Self { took, own_cpu, ..self }
    }

    /// Returns the violations that a slow machine can't explain.
    pub fn faults(&self) -> Vec<String> {
        let mut faults = self.faults.clone();
        for (kind, tally) in &self.kinds {
            let lost = tally.lost.iter();
            faults.extend(lost.map(|(why, count)| format!("{kind}: {count} unanswered: {why}")));
        }
        faults.extend(self.failed_calls(0, "revocations"));
        faults
    }

    /// Returns the failed lock calls. A slow machine can cause them, because the nodes set the
    /// deadline of Redis commands.
    pub fn failed_locks(&self) -> Vec<String> {
        self.failed_calls(1, "locks")
    }

    fn failed_calls(&self, column: usize, what: &str) -> Vec<String> {
        let failed = self.bystander.iter().filter_map(|(name, columns)| {
            let Latencies { failed, first_error, .. } = &columns[column];
            Some(format!("{name}: {failed} {what} failed: {}", first_error.as_ref()?))
        });
        failed.collect()
    }

    /// If the overall p99 of revocations is too high, returns a message that names the slow phases.
    pub fn slow_revocations(&self) -> Option<String> {
        let p99 = self.overall[0].percentile(99);
        let slow = self.bystander.iter().filter(|(_, [calls, _])| calls.percentile(99) >= P99_MAX);
        let slow = slow.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
        (p99 >= P99_MAX).then(|| {
            format!("revocations have a p99 of {} ms, and were slow during {slow}", p99.as_millis())
        })
    }

    /// Returns the kinds that test nothing, because the nodes refuse their setup or even their
    /// smallest request.
    pub fn ineffective_kinds(&self) -> Vec<String> {
        let is_ineffective = |tally: &Tally| {
            tally.answered + tally.late + tally.paced == 0 || !tally.unstored.is_empty()
        };
        let kinds = self.kinds.iter().filter(|(_, tally)| is_ineffective(tally));
        kinds.map(|(kind, _)| format!("{kind}: the nodes refuse what they should accept")).collect()
    }

    /// Returns each node's maximum value in the periods called `name`, or in all periods.
    fn highest(&self, name: Option<&str>, values: fn(&Period) -> &[u64]) -> Vec<u64> {
        let mut highest = Vec::new();
        for period in self.periods.iter().filter(|it| name.is_none_or(|name| it.name == name)) {
            highest.resize(values(period).len(), 0);
            highest.iter_mut().zip(values(period)).for_each(|(most, it)| *most = *it.max(most));
        }
        highest
    }
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        writeln!(out, "\nRequests of the costly tenant")?;
        writeln!(out, "{:24}     sent answered  refused     late     lost  slowest ms", "")?;
        for (kind, tally) in &self.kinds {
            let Tally { sent, answered, late, .. } = tally;
            let [refused, lost] =
                [&tally.refused, &tally.lost].map(|it| it.values().sum::<usize>());
            let slowest = tally.slowest.as_millis();
            writeln!(out, "{kind:24}{sent:9}{answered:9}{refused:9}{late:9}{lost:9}{slowest:12}")?;
            let reasons =
                [("", &tally.refused), ("lost: ", &tally.lost), ("setup: ", &tally.unstored)];
            for (label, reasons) in reasons {
                reasons.iter().try_for_each(|(why, n)| writeln!(out, "{n:10} {label}{why}"))?;
            }
        }
        let columns = "  calls failed    p50    p99    max";
        writeln!(out, "\n{:36}{:36}Nodes", "The other tenant's revocations, ms", "Its locks, ms")?;
        writeln!(out, "{columns} {columns}  peak MB  during")?;
        let rows = self.bystander.iter().map(|(name, columns)| (Some(name.as_str()), columns));
        for (name, [revocations, locks]) in rows.chain([(None, &self.overall)]) {
            let peak = self.highest(name, |it| &it.peak_bytes).into_iter().max().unwrap_or(0);
            let name = name.unwrap_or("the whole run");
            writeln!(out, "{revocations} {locks}{:9}  {name}", peak / 1_000_000)?;
        }
        let memory = megabytes(&self.highest(None, |period| &period.peak_bytes));
        let disk = megabytes(&self.highest(None, |period| &period.disk_bytes));
        writeln!(out, "\nThe nodes used up to {memory} MB of memory, and {disk} MB of disk.")?;
        let nodes = self.periods.iter().map(|period| period.cpu).sum();
        let [took, nodes, own] = [self.took, nodes, self.own_cpu].map(|it| it.as_secs());
        writeln!(out, "In {took} s, they took {nodes} s of processor time, the callers {own} s.")?;
        writeln!(out, "Clusters that started again, with equal digests: {}.", self.restarts)
    }
}

/// Counts a reason, merging reasons that differ only in their numbers.
fn count(reasons: &mut BTreeMap<String, usize>, why: &str) {
    let words = why.split_whitespace().map(|word| {
        if word.starts_with(|letter: char| letter.is_ascii_digit()) { "N" } else { word }
    });
    let why = words.collect::<Vec<_>>().join(" ").chars().take(REASON_CHARS_MAX).collect();
    *reasons.entry(why).or_default() += 1;
}

fn megabytes(bytes: &[u64]) -> String {
    bytes.iter().map(|bytes| (bytes / 1_000_000).to_string()).collect::<Vec<_>>().join(", ")
}

#[test]
fn two_slow_revocations_in_a_hundred_fail_the_run_and_name_their_kind() {
    let begun = Instant::now();
    let verdict = |slow: u64| {
        let mut report = Report::default();
        for (name, after_s) in [("first", 0), ("second", 90)] {
            let name = name.to_owned();
            let begun = begun + Duration::from_secs(after_s);
            let took = Duration::ZERO;
            let peak_bytes = Vec::new();
            let disk_bytes = Vec::new();
            report.periods.push(Period {
                name,
                begun,
                took,
                cpu: took,
                peak_bytes,
                disk_bytes,
                term: None,
            });
        }
        let revocations = (0..100).map(|second| {
            let took = if second >= 100 - slow { P99_MAX } else { P99_MAX / 2 };
            Sample { due: begun + Duration::from_secs(second), took, error: None }
        });
        report.note_bystander(Samples { revocations: revocations.collect(), locks: Vec::new() });
        report.slow_revocations()
    };
    assert_eq!(verdict(1), None);
    let named = "revocations have a p99 of 250 ms, and were slow during second";
    assert_eq!(verdict(2).as_deref(), Some(named));
}
