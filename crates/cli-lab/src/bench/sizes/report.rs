//! The results of `jeton bench sizes`, as text and as a plot.

use std::cmp::Ordering;

use crate::bench::footprint::Footprint;
use crate::bench::plot::{Panel, Plot, Series};
use crate::bench::report::{LoadSummary, as_f64, rounded_ratio};
use jeton_cli_base::output::numbers::format_number;
use jeton_cli_base::output::{CliOutput, Json, or_dash};

/// The results of `jeton bench sizes`. A size is the number of token families in the cluster.
#[derive(Debug)]
pub struct SizesReport {
    /// One result for each size, in the requested order.
    pub sizes: Vec<SizeReport>,
    /// A description of the durability of acknowledged writes, for the report.
    pub durability: String,
}

/// The results for one number of families. The report prints the medians of the rotation
/// measurements.
#[derive(Debug)]
pub struct SizeReport {
    /// How many families were created.
    pub families: u64,
    /// The throughput, latencies and resource usage while the families were created.
    pub created: LoadSummary,
    /// The number of families created per second, measured over the last 10 % of the families.
    pub created_last_tenth_per_s: f64,
    /// The results of each round of the rotation benchmark. There is at least one round.
    pub rounds: Vec<LoadSummary>,
    /// The results of each round of rotations at a fixed request rate. Empty without `--rate`.
    pub steady_rounds: Vec<LoadSummary>,
    /// The nodes' memory and disk.
    pub footprint: Footprint,
    /// Seconds from killing a node until it served again, or `None` after a timeout.
    pub restart_s: Option<f64>,
    /// Time from the start of a new node until it had caught up under load.
    pub join_s: Option<f64>,
    /// The new node's peak memory.
    pub join_peak_bytes: Option<u64>,
}

fn mebibytes(bytes: u64) -> f64 {
    as_f64(bytes) / as_f64(1 << 20)
}

/// Returns a metric's median over `rounds`. For an even count, returns the upper middle value.
fn median<T: Copy + Default + PartialOrd>(
    rounds: &[LoadSummary],
    metric: fn(&LoadSummary) -> T,
) -> T {
    let mut sorted_values: Vec<T> = rounds.iter().map(metric).collect();
    sorted_values.sort_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    sorted_values.get(sorted_values.len() / 2).copied().unwrap_or_default()
}

impl SizeReport {
    /// Describes the latencies at the fixed request rate, if they were measured. Includes the
    /// host's longest scheduling or fsync stall in the slowest round, which may explain the
    /// maximum.
    fn steady_note(&self) -> Option<String> {
        let slowest_round = self.steady_rounds.iter().max_by_key(|round| round.max_us)?;
        let to_millis = |us: u64| as_f64(us) / 1_000.0;
        let p99 = to_millis(median(&self.steady_rounds, |round| round.p99_us));
        let max_latency_ms = to_millis(slowest_round.max_us);
        let host_stall_ms =
            to_millis(slowest_round.stall_us.max(slowest_round.disk_stall_us.unwrap_or(0)));
        Some(format!(
            "At the steady rate, {} families had a p99 of {p99:.1} ms. The longest wait was \
             {max_latency_ms:.0} ms, in a turn in which machine or disk paused for \
             {host_stall_ms:.0} ms.",
            format_number(self.families)
        ))
    }

    /// Returns how many files the least active node wrote over all rounds. `files_per_node` selects
    /// per-node counts of either checkpoints or snapshot (base) files.
    fn min_file_count(&self, files_per_node: fn(&LoadSummary) -> &Vec<u32>) -> u32 {
        let nodes = self.rounds.first().map_or(0, |round| files_per_node(round).len());
        let node_total =
            |node: usize| self.rounds.iter().map(|round| files_per_node(round)[node]).sum();
        (0..nodes).map(node_total).min().unwrap_or_default()
    }

    fn rotations_per_s(&self) -> f64 {
        median(&self.rounds, |round| round.ops_per_s)
    }

    fn output(&self) -> CliOutput {
        let steady_outputs = self.steady_rounds.iter().map(|round| round.output("rotations"));
        let rates = || self.rounds.iter().map(|round| round.ops_per_s);
        CliOutput::default()
            .json("families", self.families)
            .json("created_per_s", self.created.ops_per_s)
            .json("created_last_tenth_per_s", self.created_last_tenth_per_s)
            .json("created_cpu_s_per_1k", self.created.server_cpu_s_per_1k)
            .json("rotations_per_s", self.rotations_per_s())
            .json("rotations_per_s_least", rates().reduce(f64::min))
            .json("rotations_per_s_most", rates().reduce(f64::max))
            .json("p50_us", median(&self.rounds, |round| round.p50_us))
            .json("p99_us", median(&self.rounds, |round| round.p99_us))
            .json("server_cpu_s_per_1k", median(&self.rounds, |round| round.server_cpu_s_per_1k))
            .json("checkpoints", self.min_file_count(|round| &round.checkpoints))
            .json("bases", self.min_file_count(|round| &round.bases))
            .json("steady", steady_outputs.collect::<Json>())
            .and(self.footprint.output())
            .json("restart_s", self.restart_s)
            .json("join_s", self.join_s)
            .json("join_peak_bytes", self.join_peak_bytes)
    }
}

impl SizesReport {
    /// Formats the results.
    pub fn output(&self) -> CliOutput {
        let headings = [
            "FAMILIES",
            "CREATED/S",
            "ROTATIONS/S",
            "P99",
            "CPU/1,000",
            "MEMORY",
            "A FAMILY",
            "DISK/FAMILY",
            "KILLED, BACK",
            "NEW, CAUGHT UP",
            "ITS MEMORY",
        ];

        let format_mib =
            |bytes: Option<u64>| or_dash(bytes.map(|bytes| format!("{:.0} MiB", mebibytes(bytes))));
        let format_seconds = |time: Option<f64>| or_dash(time.map(|time| format!("{time:.1} s")));

        let mut table = CliOutput::with_headings(headings);
        for size in &self.sizes {
            let memory = size.footprint.memory_bytes_per_family;
            table = table.cells([
                format_number(size.families),
                format!("{:.0}", size.created.ops_per_s),
                format!("{:.0}", size.rotations_per_s()),
                format!("{:.1} ms", as_f64(median(&size.rounds, |round| round.p99_us)) / 1_000.0),
                format!("{:.3} s", median(&size.rounds, |round| round.server_cpu_s_per_1k)),
                format_mib(size.footprint.memory_bytes()),
                or_dash(memory.map(|bytes| format!("{bytes:.0} B"))),
                format!("{:.0} B", size.footprint.disk_bytes_per_family),
                format_seconds(size.restart_s),
                format_seconds(size.join_s),
                format_mib(size.join_peak_bytes),
            ]);
        }

        let comparison = match &self.sizes[..] {
            [first, .., last] => Some(format!(
                "Rotations with {} families: {:.2} of the speed with {}.",
                format_number(last.families),
                rounded_ratio(last.rotations_per_s(), first.rotations_per_s()),
                format_number(first.families)
            )),
            _ => None,
        };

        table
            .notes(comparison)
            .notes(self.sizes.iter().filter_map(SizeReport::steady_note))
            .note(format!("Durability: {}.", self.durability))
            .json("sizes", self.sizes.iter().map(SizeReport::output).collect::<Json>())
            .json("durability", &*self.durability)
    }

    /// Plots speed, memory, disk space and recovery time against the number of families.
    pub fn plot(&self) -> Plot {
        let build_series = |name, value: fn(&SizeReport) -> Option<f64>| {
            let points =
                self.sizes.iter().filter_map(|size| Some((as_f64(size.families), value(size)?)));
            let mut points: Vec<_> = points.collect();
            points.sort_by(|a, b| a.0.total_cmp(&b.0));
            Series { name, points }
        };

        let build_panel = |title: &str, y_log, lines| Panel {
            title: title.to_owned(),
            x: "families",
            x_log: true,
            y_log,
            lines,
        };

        Plot {
            title: "Speed and size against the number of families".to_owned(),
            subtitle: format!("Nodes and callers on one machine; {}", self.durability),
            panels: vec![
                build_panel(
                    "Operations a second",
                    false,
                    vec![
                        build_series("rotations", |size| Some(size.rotations_per_s())),
                        build_series("creations", |size| Some(size.created.ops_per_s)),
                    ],
                ),
                build_panel(
                    "MiB of the largest node",
                    true,
                    vec![
                        build_series("memory", |size| size.footprint.memory_bytes().map(mebibytes)),
                        build_series("disk", |size| Some(mebibytes(size.footprint.disk_bytes()))),
                    ],
                ),
                build_panel(
                    "Seconds until a node serves",
                    false,
                    vec![
                        build_series("after SIGKILL", |size| size.restart_s),
                        build_series("new, under load", |size| size.join_s),
                    ],
                ),
            ],
        }
    }
}
