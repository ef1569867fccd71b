//! The results that the benchmarks have in common.

use std::time::Duration;

use super::load::Measurement;
use jeton_cli_base::output::Printout;
use jeton_cli_base::output::numbers::latency;

/// The summary of a load on a cluster.
#[derive(Debug)]
pub struct Figures {
    /// Operations per second.
    pub ops_per_s: f64,
    /// The median latency, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The 99.9th percentile of the latency.
    pub p999_us: u64,
    /// The maximum latency.
    pub longest_us: u64,
    /// The longest scheduling stall on the callers' machine.
    pub standstill_us: u64,
    /// The longest fsync stall on the nodes' disk, if the nodes are local.
    pub disk_standstill_us: Option<u64>,
    /// CPU seconds of all nodes for 1,000 operations.
    pub server_cpu_s_per_1k: f64,
    /// Number of log fsyncs on all nodes during the measurement.
    pub log_syncs: u64,
    /// Average number of commands in a log entry.
    pub commands_per_entry: f64,
    /// Number of checkpoints that each node finished during the measurement.
    pub checkpoints: Vec<u32>,
    /// Number of base files that each node finished during the measurement.
    pub bases: Vec<u32>,
}

impl Figures {
    /// Summarises a measurement.
    pub fn of(Measurement { latencies, spent }: &Measurement) -> Self {
        let operations = as_f64(latencies.len());
        Self {
            ops_per_s: per(operations, spent.time.as_secs_f64()),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
            p999_us: latencies.value_at_quantile(0.999),
            longest_us: latencies.max(),
            standstill_us: micros(spent.standstill),
            disk_standstill_us: spent.disk_standstill.map(micros),
            server_cpu_s_per_1k: per(spent.cpu.as_secs_f64() * 1_000.0, operations),
            log_syncs: spent.log_syncs,
            commands_per_entry: per(as_f64(spent.commands), as_f64(spent.entries)),
            checkpoints: spent.upkeep.iter().map(|node| node.checkpoints).collect(),
            bases: spent.upkeep.iter().map(|node| node.bases).collect(),
        }
    }

    /// Formats the summary. `operation_name` labels the throughput row.
    pub fn printout(&self, done: &str) -> Printout {
        let latency = |printout: Printout, name, label, us: u64| {
            printout.json(name, us).row(label, latency(us))
        };
        let printout = Printout::default()
            .json("ops_per_s", self.ops_per_s)
            .row(&format!("{done}/s"), format!("{:.0}", self.ops_per_s));
        let printout = latency(printout, "p50_us", "p50", self.p50_us);
        let printout = latency(printout, "p99_us", "p99", self.p99_us);
        let printout = latency(printout, "p999_us", "p99.9", self.p999_us);
        let printout = latency(printout, "longest_us", "longest wait", self.longest_us);
        let printout = match self.disk_standstill_us {
            Some(us) => latency(printout, "disk_standstill_us", "disk's longest pause", us),
            None => printout,
        };
        latency(printout, "standstill_us", "machine's longest pause", self.standstill_us)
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
pub fn ratio(amount: u128, of: u128) -> f64 {
    amount as f64 / of as f64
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
pub fn per(amount: f64, of: f64) -> f64 {
    if of > 0.0 { rounded(amount / of) } else { 0.0 }
}

/// Returns a latency in microseconds, at least one.
pub fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::super::clock::{FileCounts, ResourceUsage};
    use super::*;

    #[test]
    fn figures_are_per_second_per_thousand_and_per_entry() {
        let mut latencies = Histogram::new(3).unwrap();
        for latency in 1..=1_000 {
            latencies.record(latency).unwrap();
        }
        let spent = ResourceUsage {
            time: Duration::from_millis(500),
            cpu: Duration::from_millis(60),
            standstill: Duration::from_millis(2),
            disk_standstill: None,
            log_syncs: 30,
            entries: 10,
            commands: 1_005,
            upkeep: vec![
                FileCounts { checkpoints: 2, bases: 0 },
                FileCounts { checkpoints: 3, bases: 1 },
            ],
        };
        let figures = Figures::of(&Measurement { latencies, spent });
        assert_eq!(
            serde_json::to_string(&figures.printout("rotations")).unwrap(),
            "{\"ops_per_s\":2000.0,\"p50_us\":500,\"p99_us\":990,\"p999_us\":999,\
             \"longest_us\":1000,\"standstill_us\":2000,\
             \"server_cpu_s_per_1k\":0.06,\"log_syncs\":30,\"commands_per_entry\":100.5,\
             \"checkpoints\":[2,3],\"bases\":[0,1]}"
        );
    }
}
