//! `jeton bench sizes`: the same load on clusters with more and more families.
//!
//! 1. For each size, the benchmark starts a cluster and fills it with families.
//! 2. It measures rotations on one cluster after another, for several rounds (`--turns`).
//! 3. In each cluster, it times the restart of a killed node, and a new node's join under load.
//! 4. It verifies the families of each cluster.
//!
//! All clusters run at the same time, so background load affects all sizes alike and their ratios
//! stay valid. A measurement starts only when all clusters are idle. Otherwise a checkpoint that a
//! large cluster is still writing would slow down a small cluster's measurement.

mod recovery;
mod report;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use jeton_client::Tenant;
use jeton_nodes::cluster::Cluster;
use tokio::time::{Instant, sleep, sleep_until};

use super::fill;
use super::footprint::Footprint;
use super::load::{self, LoadGenerator, Measurement};
use super::meter::UsageMeter;
use super::nodes::{self, NodesArgs};
use super::operations::Caller;
use super::operations::rotate::{self, Family};
use super::plot::PlotFile;
use super::report::{LoadSummary, rounded};
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::numbers::format_number;
use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::parallel;
use report::{SizeReport, SizesReport};

/// The interval over which the nodes' CPU usage is sampled. A node counts as idle if it uses less
/// than 20 % of a core. Its usage never reaches zero, because leaders send heartbeats.
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for waiting until all nodes are idle. The next measurement then starts anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for verifying the families at the end.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);

/// The arguments of `jeton bench sizes`.
#[derive(Debug, Clone, Args)]
pub struct SizesArgs {
    /// The nodes, for each size.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Number of families. Each number gets its own cluster.
    #[arg(long, value_name = "COUNT,…", value_delimiter = ',')]
    #[arg(default_values_t = [10_000, 100_000])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub families: Vec<u32>,
    /// Number of callers, each of which waits for one answer at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: u32,
    /// How long each measurement takes, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// How long the load runs before the measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    pub warmup: u64,
    /// Number of measurements for each size. The median is reported.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=99))]
    pub turns: u8,
    /// Also measure latencies at this steady number of rotations per second, and let the new node
    /// join under that load instead of the full one.
    #[arg(long, value_name = "PER_SECOND")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub rate: Option<u32>,
    /// Stop filling a cluster after this many seconds, and go on with the families that it has.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub fill_seconds: u64,
    /// Let the new node join no earlier than this many seconds after the filling began. The
    /// remembered replies begin to expire after 1,200 seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=86_400))]
    pub join_after: u64,
    /// Draw speed, memory and recovery against size into this SVG file.
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
}

/// A cluster that is filled with one of the requested numbers of families, and its results so far.
struct SizedCluster {
    cluster: Cluster,
    tenants: Vec<Tenant>,
    callers: Vec<Caller<Family>>,
    /// The number of families created. It is below the requested size if `--fill-seconds` ran out.
    family_count: usize,
    creation_summary: LoadSummary,
    /// The creation rate of the last tenth of the families, when the cluster was nearly full.
    last_tenth_per_s: f64,
    footprint: Footprint,
    earliest_join: Instant,
    /// The results of the rounds in which callers rotate as fast as they can.
    rounds: Vec<LoadSummary>,
    /// The results of the rounds at the fixed `--rate`. Empty without that flag.
    steady_rounds: Vec<LoadSummary>,
}

/// Runs the benchmark.
pub async fn run(args: SizesArgs, format: OutputFormat) -> Result<Exit> {
    if args.families.iter().any(|families| *families < args.in_flight) {
        let problem = "each of --families must be at least --in-flight";
        return Err(UsageError::error(problem));
    }
    let distinct_sizes: BTreeSet<u32> = args.families.iter().copied().collect();
    if distinct_sizes.len() < args.families.len() {
        return Err(UsageError::error(
            "--families names a size twice: name each once, and add --turns",
        ));
    }
    let plot = args.plot.as_deref().map(PlotFile::new).transpose()?;

    let mut clusters = Vec::new();
    for families in &args.families {
        wait_until_idle(&clusters).await;
        clusters.push(SizedCluster::start_and_fill(&args, *families).await?);
    }

    // Measure each number of families once per round, so that other load on the machine affects all
    // sizes equally.
    for round in 1..=args.turns {
        for index in 0..clusters.len() {
            wait_until_idle(&clusters).await;
            let sized_cluster = &mut clusters[index];
            let summary = sized_cluster.rotate(&args, None).await?;
            let families = format_number(sized_cluster.family_count as u64);
            let throughput = summary.ops_per_s;
            let rounds = args.turns;
            print_stderr(&format!(
                "turn {round} of {rounds}: {families} families, {throughput:.0} rotations/s"
            ));
            sized_cluster.rounds.push(summary);

            if args.rate.is_some() {
                let summary = sized_cluster.rotate(&args, args.rate).await?;
                sized_cluster.steady_rounds.push(summary);
            }
        }
    }

    let durability = clusters.first().map(|sized| args.nodes.durability(&sized.cluster));
    let mut sizes = Vec::new();
    while !clusters.is_empty() {
        wait_until_idle(&clusters).await;
        sizes.push(clusters.remove(0).measure_recovery(args.rate).await?);
    }

    let report = SizesReport { sizes, durability: durability.unwrap_or_default() };
    // Print before writing the plot, so that a full disk can't lose the results of a long run.
    format.print(&report.output())?;
    if let Some(file) = plot {
        file.write(&report.plot())?;
    }
    Ok(Exit::Ok)
}

/// Waits until the nodes use almost no CPU time, or [`IDLE_TIMEOUT`] elapses.
async fn wait_until_idle(clusters: &[SizedCluster]) {
    if clusters.is_empty() {
        return;
    }

    let node_cpu_times = |cluster: &Cluster| cluster.cpu_times(&Vec::from_iter(0..cluster.len()));
    let all_cpu_times =
        || clusters.iter().flat_map(|sized| node_cpu_times(&sized.cluster)).collect::<Vec<_>>();

    let started_at = Instant::now();
    let mut previous_cpu_times = all_cpu_times();
    while started_at.elapsed() < IDLE_TIMEOUT {
        sleep(IDLE_SAMPLE_INTERVAL).await;
        let cpu_times = all_cpu_times();
        let idle_cpu_max = IDLE_SAMPLE_INTERVAL / 5;
        let are_all_idle = cpu_times
            .iter()
            .zip(previous_cpu_times)
            .all(|(now, before)| *now < before + idle_cpu_max);
        if are_all_idle {
            return;
        }
        previous_cpu_times = cpu_times;
    }
    print_stderr(&format!("the nodes were still busy after {} s", IDLE_TIMEOUT.as_secs()));
}

impl SizedCluster {
    async fn start_and_fill(args: &SizesArgs, families: u32) -> Result<Self> {
        let mut nodes_args = args.nodes.clone();
        nodes_args.dir = nodes_args.dir.map(|dir| dir.join(format!("families-{families}")));
        let cluster = nodes_args.start().await?;
        let tenants =
            nodes::connect_tenants(&cluster, 1, |config| config.prefer_leader(true)).await?;

        let mut footprint = Footprint::empty(&cluster);
        let deadline = Instant::now() + Duration::from_secs(args.fill_seconds);
        let earliest_join = Instant::now() + Duration::from_secs(args.join_after);
        let meter = UsageMeter::start(&cluster).await?;
        let fill_result = fill::create_families(
            &tenants,
            families,
            parallel::BULK_CALLERS,
            Some(deadline),
            fill::default_family,
        )
        .await?;
        let usage = meter.stop(&cluster).await?;
        footprint.record_filled(&cluster);

        let count = fill_result.families.len();
        ensure!(count > 0, "no family was created within {} s", args.fill_seconds);
        let (_, last_tenth_per_s) = fill_result.first_and_last_tenth_per_s();
        let creation_summary =
            LoadSummary::new(&Measurement { latencies: fill_result.latencies()?, usage });
        let caller_count = args.in_flight.min(u32::try_from(count)?);

        Ok(Self {
            callers: Caller::distribute(&tenants, Family::from_fill(fill_result), caller_count),
            cluster,
            tenants,
            family_count: count,
            creation_summary,
            last_tenth_per_s,
            footprint,
            earliest_join,
            rounds: Vec::new(),
            steady_rounds: Vec::new(),
        })
    }

    async fn rotate(&mut self, args: &SizesArgs, rate: Option<u32>) -> Result<LoadSummary> {
        let warmup = Duration::from_secs(args.warmup);
        let duration = Duration::from_secs(args.seconds);
        let callers = std::mem::take(&mut self.callers);
        let (callers, measurement) =
            load::measure(&self.cluster, callers, warmup, duration, rate).await?;
        self.callers = callers;
        Ok(LoadSummary::new(&measurement))
    }

    /// Measures a node's restart and a new node's join, then verifies every family.
    async fn measure_recovery(mut self, rate: Option<u32>) -> Result<SizeReport> {
        self.footprint.record_end(&self.cluster, self.family_count)?;
        let restart = recovery::restart(&mut self.cluster).await?;

        sleep_until(self.earliest_join).await;
        let mut load = LoadGenerator::start(self.callers, rate);
        let join = load.run_during(recovery::join(&mut self.cluster)).await?;
        let (callers, _) = load.stop().await?;

        rotate::verify_generations(
            &self.tenants,
            Caller::gather(callers),
            Some(Instant::now() + VERIFY_TIMEOUT),
        )
        .await?;
        nodes::stop(&mut self.cluster).await?;

        Ok(SizeReport {
            families: self.family_count as u64,
            created: self.creation_summary,
            created_last_tenth_per_s: self.last_tenth_per_s,
            rounds: self.rounds,
            steady_rounds: self.steady_rounds,
            footprint: self.footprint,
            restart_s: restart.map(|elapsed| rounded(elapsed.as_secs_f64())),
            join_s: join.map(|joined| rounded(joined.duration.as_secs_f64())),
            join_peak_bytes: join.and_then(|joined| joined.peak_bytes),
        })
    }
}
