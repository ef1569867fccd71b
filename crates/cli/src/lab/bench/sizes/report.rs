//! The results of `jeton bench sizes`, as text and as a drawing.

use std::time::Duration;

use super::recovery::JoinReport;
use crate::lab::bench::footprint::Footprint;
use crate::lab::bench::plot::{Panel, Plot, Series};
use crate::lab::bench::report::{Figures, as_f64, per, rounded};
use crate::output::{Json, Printout, or_dash};
use crate::runtime::progress::grouped;

/// The results.
#[derive(Debug)]
pub struct SizesReport {
    /// One result for each size, in the requested order.
    pub sizes: Vec<SizeReport>,
    /// How durable an acknowledged write was.
    pub durability: String,
}

/// The results for one size. Figures of rotations are medians over all measurements.
#[derive(Debug)]
pub struct SizeReport {
    families: u64,
    created_per_s: f64,
    /// While the last tenth of the families was created.
    created_last_tenth_per_s: f64,
    created_cpu_s_per_1k: f64,
    rotations_per_s: f64,
    /// In the slowest measurement.
    rotations_per_s_least: f64,
    /// In the fastest measurement.
    rotations_per_s_most: f64,
    p50_us: u64,
    p99_us: u64,
    server_cpu_s_per_1k: f64,
    /// In all measurements together, by the node that finished the fewest.
    checkpoints: u32,
    bases: u32,
    footprint: Footprint,
    /// Time from SIGKILL to a node until it served again; `None` if it took too long.
    restart_s: Option<f64>,
    /// Time from the start of a new node until it had caught up under load.
    join_s: Option<f64>,
    /// The new node's peak memory.
    join_peak_bytes: Option<u64>,
}

impl SizeReport {
    /// Summarises the results of at least one measurement.
    pub fn of(
        families: u64,
        created: &Figures,
        created_last_tenth_per_s: f64,
        turns: &[Figures],
        footprint: Footprint,
        restart: Option<Duration>,
        join: Option<JoinReport>,
    ) -> Self {
        let sorted = |figure: fn(&Figures) -> f64| {
            let mut sorted: Vec<f64> = turns.iter().map(figure).collect();
            sorted.sort_by(f64::total_cmp);
            sorted
        };
        let speeds = sorted(|turn| turn.ops_per_s);
        let latency = |figure: fn(&Figures) -> u64| {
            let mut sorted: Vec<u64> = turns.iter().map(figure).collect();
            sorted.sort_unstable();
            sorted.get(sorted.len() / 2).copied().unwrap_or_default()
        };
        let least = |counts: fn(&Figures) -> &Vec<u32>| {
            let nodes = turns.first().map_or(0, |turn| counts(turn).len());
            let of = |node: usize| turns.iter().map(|turn| counts(turn)[node]).sum();
            (0..nodes).map(of).min().unwrap_or_default()
        };
        Self {
            families,
            created_per_s: created.ops_per_s,
            created_last_tenth_per_s,
            created_cpu_s_per_1k: created.server_cpu_s_per_1k,
            rotations_per_s: median(&speeds),
            rotations_per_s_least: speeds.first().copied().unwrap_or_default(),
            rotations_per_s_most: speeds.last().copied().unwrap_or_default(),
            p50_us: latency(|turn| turn.p50_us),
            p99_us: latency(|turn| turn.p99_us),
            server_cpu_s_per_1k: median(&sorted(|turn| turn.server_cpu_s_per_1k)),
            checkpoints: least(|turn| &turn.checkpoints),
            bases: least(|turn| &turn.bases),
            footprint,
            restart_s: restart.map(|took| rounded(took.as_secs_f64())),
            join_s: join.map(|joined| rounded(joined.took.as_secs_f64())),
            join_peak_bytes: join.and_then(|joined| joined.peak_bytes),
        }
    }
}

/// Returns the median of sorted figures. For an even number, that is the upper one of the middle
/// two.
fn median(sorted: &[f64]) -> f64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn mebibytes(bytes: u64) -> f64 {
    as_f64(bytes) / as_f64(1 << 20)
}

impl SizeReport {
    fn printout(&self) -> Printout {
        Printout::default()
            .json("families", self.families)
            .json("created_per_s", self.created_per_s)
            .json("created_last_tenth_per_s", self.created_last_tenth_per_s)
            .json("created_cpu_s_per_1k", self.created_cpu_s_per_1k)
            .json("rotations_per_s", self.rotations_per_s)
            .json("rotations_per_s_least", self.rotations_per_s_least)
            .json("rotations_per_s_most", self.rotations_per_s_most)
            .json("p50_us", self.p50_us)
            .json("p99_us", self.p99_us)
            .json("server_cpu_s_per_1k", self.server_cpu_s_per_1k)
            .json("checkpoints", self.checkpoints)
            .json("bases", self.bases)
            .and(self.footprint.printout())
            .json("restart_s", self.restart_s)
            .json("join_s", self.join_s)
            .json("join_peak_bytes", self.join_peak_bytes)
    }
}

impl SizesReport {
    /// Formats the results.
    pub fn printout(&self) -> Printout {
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
        let whole =
            |bytes: Option<u64>| or_dash(bytes.map(|bytes| format!("{:.0} MiB", mebibytes(bytes))));
        let seconds = |time: Option<f64>| or_dash(time.map(|time| format!("{time:.1} s")));
        let table = self.sizes.iter().fold(Printout::under(headings), |table, size| {
            let memory = size.footprint.memory_bytes_per_family;
            table.cells([
                grouped(size.families),
                format!("{:.0}", size.created_per_s),
                format!("{:.0}", size.rotations_per_s),
                format!("{:.1} ms", as_f64(size.p99_us) / 1_000.0),
                format!("{:.3} s", size.server_cpu_s_per_1k),
                whole(size.footprint.memory_bytes()),
                or_dash(memory.map(|bytes| format!("{bytes:.0} B"))),
                format!("{:.0} B", size.footprint.disk_bytes_per_family),
                seconds(size.restart_s),
                seconds(size.join_s),
                whole(size.join_peak_bytes),
            ])
        });
        let compared = match &self.sizes[..] {
            [first, .., last] => Some(format!(
                "Rotations with {} families: {:.2} of the speed with {}.",
                grouped(last.families),
                per(last.rotations_per_s, first.rotations_per_s),
                grouped(first.families)
            )),
            _ => None,
        };
        table
            .notes(compared)
            .note(format!("Durability: {}.", self.durability))
            .json("sizes", self.sizes.iter().map(SizeReport::printout).collect::<Json>())
            .json("durability", &*self.durability)
    }

    /// Draws speed, memory, disk and recovery against size.
    pub fn plot(&self) -> Plot {
        let line = |name, value: fn(&SizeReport) -> Option<f64>| {
            let points =
                self.sizes.iter().filter_map(|size| Some((as_f64(size.families), value(size)?)));
            let mut points: Vec<_> = points.collect();
            points.sort_by(|one, other| one.0.total_cmp(&other.0));
            Series { name, points }
        };
        let panel = |title: &str, y_log, lines| Panel {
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
                panel(
                    "Operations a second",
                    false,
                    vec![
                        line("rotations", |size| Some(size.rotations_per_s)),
                        line("creations", |size| Some(size.created_per_s)),
                    ],
                ),
                panel(
                    "MiB of the largest node",
                    true,
                    vec![
                        line("memory", |size| size.footprint.memory_bytes().map(mebibytes)),
                        line("disk", |size| Some(mebibytes(size.footprint.disk_bytes()))),
                    ],
                ),
                panel(
                    "Seconds until a node serves",
                    false,
                    vec![
                        line("after SIGKILL", |size| size.restart_s),
                        line("new, under load", |size| size.join_s),
                    ],
                ),
            ],
        }
    }
}
