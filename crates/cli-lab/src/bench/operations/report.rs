//! Reports the results of a load benchmark. If the benchmark ran at several load levels, the
//! results form a curve of latency against throughput.

use anyhow::Result;

use crate::bench::footprint::Footprint;
use crate::bench::plot::{Panel, Plot, PlotFile, Series};
use crate::bench::report::{LoadSummary, as_f64};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::{CliOutput, Json, OutputFormat, or_dash};

/// The result of one step of a benchmark, during which the number of callers and the rate are
/// fixed.
#[derive(Debug)]
pub struct LoadStepResult {
    pub in_flight: u32,
    /// The target rate in operations per second, or `None` if callers send as fast as they can. The
    /// field `figures` contains the achieved rate.
    pub rate: Option<u32>,
    pub figures: LoadSummary,
}

impl LoadStepResult {
    fn output(&self, operation_name: &str) -> CliOutput {
        let output = CliOutput::default().json("in_flight", self.in_flight);
        output.json_if("rate", self.rate).and(self.figures.output(operation_name))
    }
}

/// The final results of a load benchmark.
#[derive(Debug)]
pub struct LoadReport {
    /// The display name of the operations, such as "rotations".
    pub operation_name: &'static str,
    /// The results of each step; at least one.
    pub steps: Vec<LoadStepResult>,
    /// A description of the durability of acknowledged writes, for the report.
    pub durability: String,
    /// The kind and the number of items that the benchmark used, such as `("families", 10_000)`.
    pub item_count: (&'static str, u32),
    /// The nodes' memory and disk usage, if the benchmark measured it.
    pub footprint: Option<Footprint>,
}

impl LoadReport {
    /// Prints the results, and draws them if requested.
    pub fn print(self, format: OutputFormat, plot: Option<PlotFile>) -> Result<Exit> {
        let footprint = self.footprint.as_ref().map(Footprint::output).unwrap_or_default();
        let (item_kind, item_count) = self.item_count;
        let metadata =
            CliOutput::default().json("durability", &*self.durability).json(item_kind, item_count);
        let output = match &self.steps[..] {
            [step] => {
                let output = step.output(self.operation_name).and(metadata).and(footprint);
                output.row("durability", &*self.durability)
            }
            _ => self.steps_output().and(metadata).and(footprint.json_only()),
        };

        format.print(&output)?;
        if let Some(file) = plot {
            file.write(&self.plot())?;
        }
        Ok(Exit::Ok)
    }

    fn steps_output(&self) -> CliOutput {
        let headings = ["IN FLIGHT", "ASKED/S", "DONE/S", "P50", "P99", "P99.9", "CPU/1,000"];
        let format_latency = |micros: u64| format!("{:.1} ms", as_f64(micros) / 1_000.0);
        let mut table = CliOutput::with_headings(headings);
        for LoadStepResult { in_flight, rate, figures } in &self.steps {
            table = table.cells([
                in_flight.to_string(),
                or_dash(*rate),
                format!("{:.0}", figures.ops_per_s),
                format_latency(figures.p50_us),
                format_latency(figures.p99_us),
                format_latency(figures.p999_us),
                format!("{:.4} s", figures.server_cpu_s_per_1k),
            ]);
        }

        let steps: Json = self.steps.iter().map(|step| step.output(self.operation_name)).collect();
        table
            .json("steps", steps)
            .note(format!("{}; durability: {}", self.operation_name, self.durability))
    }

    fn plot(&self) -> Plot {
        let max_throughput =
            self.steps.iter().map(|step| step.figures.ops_per_s).fold(1.0, f64::max);
        // Round to three significant digits: more would only show noise.
        let throughput_precision = 10_f64.powf(max_throughput.log10().floor() - 2.0);

        let build_series = |name, latency: fn(&LoadSummary) -> u64| {
            let to_point = |LoadStepResult { figures, .. }: &LoadStepResult| {
                let throughput =
                    (figures.ops_per_s / throughput_precision).round() * throughput_precision;
                (throughput, as_f64(latency(figures)) / 1_000.0)
            };
            Series { name, points: self.steps.iter().map(to_point).collect() }
        };

        let lines = vec![
            build_series("99.9 %", |figures| figures.p999_us),
            build_series("99 %", |figures| figures.p99_us),
            build_series("half of them", |figures| figures.p50_us),
        ];
        let panel = Panel {
            title: "answered within, milliseconds".to_owned(),
            x: "a second",
            x_log: false,
            y_log: true,
            lines,
        };

        Plot {
            title: format!("jeton bench: latency and throughput of {}", self.operation_name),
            subtitle: self.durability.clone(),
            panels: vec![panel],
        }
    }
}
