//! The results that the benchmarks have in common.

use std::time::Duration;

use super::load::Measurement;
use jeton_cli_base::output::CliOutput;
use jeton_cli_base::output::numbers::format_latency;

/// The precision of latency histograms.
pub const SIGNIFICANT_DIGITS: u8 = 3;

/// The throughput, latencies and resource usage of one measurement.
#[derive(Debug)]
pub struct LoadSummary {
    /// Operations per second.
    pub ops_per_s: f64,
    /// The median latency, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The 99.9th percentile of the latency.
    pub p999_us: u64,
    /// The maximum latency.
    pub max_us: u64,
    /// The longest scheduling stall on the callers' machine.
    pub stall_us: u64,
    /// The longest fsync stall on the nodes' disk, if the nodes are local.
    pub disk_stall_us: Option<u64>,
    /// The CPU seconds that all nodes together used per 1,000 operations.
    pub server_cpu_s_per_1k: f64,
    /// Number of log fsyncs on all nodes during the measurement.
    pub log_syncs: u64,
    /// Average number of commands in a log entry.
    pub commands_per_entry: f64,
    /// Number of checkpoints that each node finished during the measurement.
    pub checkpoints: Vec<u32>,
    /// Number of snapshot (base) files that each node finished during the measurement.
    pub bases: Vec<u32>,
}

impl LoadSummary {
    /// Summarises a measurement.
    pub fn new(Measurement { latencies, usage }: &Measurement) -> Self {
        let operations = as_f64(latencies.len());
        Self {
            ops_per_s: rounded_ratio(operations, usage.time.as_secs_f64()),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
            p999_us: latencies.value_at_quantile(0.999),
            max_us: latencies.max(),
            stall_us: micros(usage.max_stall),
            disk_stall_us: usage.max_disk_stall.map(micros),
            server_cpu_s_per_1k: rounded_ratio(usage.cpu.as_secs_f64() * 1_000.0, operations),
            log_syncs: usage.log_syncs,
            commands_per_entry: rounded_ratio(as_f64(usage.commands), as_f64(usage.entries)),
            checkpoints: usage.file_counts.iter().map(|node| node.checkpoints).collect(),
            bases: usage.file_counts.iter().map(|node| node.bases).collect(),
        }
    }

    /// Formats the summary. `operation_name` labels the throughput row.
    pub fn output(&self, operation_name: &str) -> CliOutput {
        // Each entry is a JSON name, a table label and a value in microseconds.
        let mut latencies = vec![
            ("p50_us", "p50", self.p50_us),
            ("p99_us", "p99", self.p99_us),
            ("p999_us", "p99.9", self.p999_us),
            ("longest_us", "longest wait", self.max_us),
        ];
        if let Some(us) = self.disk_stall_us {
            latencies.push(("disk_standstill_us", "disk's longest pause", us));
        }
        latencies.push(("standstill_us", "machine's longest pause", self.stall_us));

        let mut output = CliOutput::default()
            .json("ops_per_s", self.ops_per_s)
            .row(&format!("{operation_name}/s"), format!("{:.0}", self.ops_per_s));
        for (name, label, us) in latencies {
            output = output.json(name, us).row(label, format_latency(us));
        }
        output
            .json("server_cpu_s_per_1k", self.server_cpu_s_per_1k)
            .row("nodes' CPU per 1,000", format!("{:.4} s", self.server_cpu_s_per_1k))
            .labelled("log_syncs", "log syncs, all nodes", self.log_syncs)
            .json("commands_per_entry", self.commands_per_entry)
            .row("commands per entry", format!("{:.1}", self.commands_per_entry))
            .labelled("checkpoints", "checkpoints, each node", &*self.checkpoints)
            .labelled("bases", "base files, each node", &*self.bases)
    }
}

/// Returns `amount` divided by `divisor`.
#[allow(clippy::cast_precision_loss)]
pub fn ratio(amount: u128, divisor: u128) -> f64 {
    amount as f64 / divisor as f64
}

/// Converts a count to a float. Exact, because benchmark counts are far below 2^52.
#[allow(clippy::cast_precision_loss)]
pub fn as_f64(count: u64) -> f64 {
    count as f64
}

/// Rounds to four decimals: more would be noise.
pub fn rounded(value: f64) -> f64 {
    (value * 10_000.0).round() / 10_000.0
}

/// Returns `amount / divisor` rounded to four decimals, or 0 if `divisor` is 0.
pub fn rounded_ratio(amount: f64, divisor: f64) -> f64 {
    if divisor > 0.0 { rounded(amount / divisor) } else { 0.0 }
}

/// Converts a duration to microseconds, with a minimum of 1.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::super::meter::{FileCounts, ResourceUsage};
    use super::*;

    #[test]
    fn summary_reports_throughput_percentiles_and_cost() {
        let mut latencies = Histogram::new(3).unwrap();
        for latency in 1..=1_000 {
            latencies.record(latency).unwrap();
        }

        let usage = ResourceUsage {
            time: Duration::from_millis(500),
            cpu: Duration::from_millis(60),
            max_stall: Duration::from_millis(2),
            max_disk_stall: None,
            log_syncs: 30,
            entries: 10,
            commands: 1_005,
            file_counts: vec![
                FileCounts { checkpoints: 2, bases: 0 },
                FileCounts { checkpoints: 3, bases: 1 },
            ],
        };

        let summary = LoadSummary::new(&Measurement { latencies, usage });
        assert_eq!(
            serde_json::to_string(&summary.output("rotations")).unwrap(),
            "{\"ops_per_s\":2000.0,\"p50_us\":500,\"p99_us\":990,\"p999_us\":999,\
             \"longest_us\":1000,\"standstill_us\":2000,\
             \"server_cpu_s_per_1k\":0.06,\"log_syncs\":30,\"commands_per_entry\":100.5,\
             \"checkpoints\":[2,3],\"bases\":[0,1]}"
        );
    }
}
