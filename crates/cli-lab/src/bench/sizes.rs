//! `jeton bench sizes`: the same load on clusters with more and more families.
//!
//! ```text
//!   for each size: three nodes, filled
//!   in turn, repeatedly: rotations on the smallest, the next, … the largest
//!   for each size: SIGKILL to one node; a new one replaces it under load; all families are checked
//! ```
//!
//! All clusters run at the same time, so background load affects all sizes alike and their ratios
//! stay valid. A measurement starts only when all clusters are idle. Otherwise a small cluster
//! would pay for the checkpoint that a large one is still writing.

mod recovery;
mod report;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use jeton_client::Tenant;
use jeton_harness::cluster::Cluster;
use tokio::time::{Instant, sleep};

use super::clock::Clock;
use super::fill;
use super::footprint::Footprint;
use super::load::{self, Load, Measurement};
use super::nodes::{self, NodesArgs};
use super::operations::Caller;
use super::operations::rotate::{self, Family};
use super::plot::PlotFile;
use super::report::{Figures, rounded};
use jeton_cli_base::output::exit::{Exit, Usage};
use jeton_cli_base::output::numbers::grouped;
use jeton_cli_base::output::{Format, say};
use jeton_cli_base::runtime::parallel;
use report::{SizeReport, SizesReport};

/// Nodes count as idle if each uses less than a fifth of a core for this long.
/// They always use some CPU time, since leaders send heartbeats.
const REST_LOOK: Duration = Duration::from_millis(500);
/// After this time, the next measurement begins even if nodes are busy.
const REST_WITHIN: Duration = Duration::from_secs(60);
/// Timeout for verifying the families at the end.
const CHECK_WITHIN: Duration = Duration::from_secs(120);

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
    /// How often each size is measured; the median counts.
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
    /// Draw speed, memory and recovery against size into this SVG file.
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
}

/// A cluster of one size, and its results so far.
struct SizedCluster {
    cluster: Cluster,
    tenants: Vec<Tenant>,
    callers: Vec<Caller<Family>>,
    families: usize,
    created: Figures,
    last_tenth_per_s: f64,
    footprint: Footprint,
    turns: Vec<Figures>,
    steady_turns: Vec<Figures>,
}

/// Runs the benchmark.
pub async fn run(args: SizesArgs, format: Format) -> Result<Exit> {
    if args.families.iter().any(|families| *families < args.in_flight) {
        let problem = "each of --families must be at least --in-flight";
        return Err(Usage::error(problem));
    }
    let different: BTreeSet<u32> = args.families.iter().copied().collect();
    if different.len() < args.families.len() {
        return Err(Usage::error("--families names a size twice: name each once, and add --turns"));
    }
    let plot = args.plot.as_deref().map(PlotFile::at).transpose()?;
    let mut all = Vec::new();
    for families in &args.families {
        wait_until_idle(&all).await;
        all.push(SizedCluster::filled(&args, *families).await?);
    }
    for turn in 1..=args.turns {
        for place in 0..all.len() {
            wait_until_idle(&all).await;
            let sized = &mut all[place];
            let figures = sized.rotate(&args, None).await?;
            let families = grouped(sized.families as u64);
            let speed = figures.ops_per_s;
            let of = args.turns;
            say(&format!("turn {turn} of {of}: {families} families, {speed:.0} rotations/s"));
            sized.turns.push(figures);
            if args.rate.is_some() {
                let figures = sized.rotate(&args, args.rate).await?;
                sized.steady_turns.push(figures);
            }
        }
    }
    let durability = all.first().map(|sized| args.nodes.durability(&sized.cluster));
    let mut sizes = Vec::new();
    while !all.is_empty() {
        wait_until_idle(&all).await;
        sizes.push(all.remove(0).recover(args.rate).await?);
    }
    let report = SizesReport { sizes, durability: durability.unwrap_or_default() };
    // Print before writing the plot, so that a full disk can't lose the results of a long run.
    format.print(&report.printout())?;
    if let Some(file) = plot {
        file.write(&report.plot())?;
    }
    Ok(Exit::Ok)
}

/// Waits until the nodes use almost no CPU time, or [`IDLE_TIMEOUT`] elapses.
async fn wait_until_idle(all: &[SizedCluster]) {
    if all.is_empty() {
        return;
    }
    let of_nodes = |cluster: &Cluster| cluster.cpu_times(&Vec::from_iter(0..cluster.len()));
    let cpu = || all.iter().flat_map(|sized| of_nodes(&sized.cluster)).collect::<Vec<_>>();
    let began = Instant::now();
    let mut before = cpu();
    while began.elapsed() < REST_WITHIN {
        sleep(REST_LOOK).await;
        let now = cpu();
        if now.iter().zip(before).all(|(now, before)| *now < before + REST_LOOK / 5) {
            return;
        }
        before = now;
    }
    say(&format!("the nodes were still busy after {} s", REST_WITHIN.as_secs()));
}

impl SizedCluster {
    async fn filled(args: &SizesArgs, families: u32) -> Result<Self> {
        let mut nodes = args.nodes.clone();
        nodes.dir = nodes.dir.map(|dir| dir.join(format!("families-{families}")));
        let cluster = nodes.start().await?;
        let tenants = nodes::tenants(&cluster, 1, |config| config.prefer_leader(true)).await?;
        let mut footprint = Footprint::empty(&cluster);
        let until = Instant::now() + Duration::from_secs(args.fill_seconds);
        let clock = Clock::start(&cluster).await?;
        let filled =
            fill::fill(&tenants, families, parallel::MANY, Some(until), fill::plain).await?;
        let spent = clock.stop(&cluster).await?;
        footprint.filled(&cluster);
        let made = filled.families.len();
        ensure!(made > 0, "no family was made within {} s", args.fill_seconds);
        let (_, last_tenth_per_s) = filled.first_and_last_tenth_per_s();
        let created = Figures::of(&Measurement { latencies: filled.latencies()?, spent });
        let callers = args.in_flight.min(u32::try_from(made)?);
        Ok(Self {
            callers: Caller::distribute(&tenants, Family::all(filled), callers),
            cluster,
            tenants,
            families: made,
            created,
            last_tenth_per_s,
            footprint,
            turns: Vec::new(),
            steady_turns: Vec::new(),
        })
    }

    async fn rotate(&mut self, args: &SizesArgs, rate: Option<u32>) -> Result<Figures> {
        let warmup = Duration::from_secs(args.warmup);
        let time = Duration::from_secs(args.seconds);
        let callers = std::mem::take(&mut self.callers);
        let (callers, measured) = load::measure(&self.cluster, callers, warmup, time, rate).await?;
        self.callers = callers;
        Ok(Figures::of(&measured))
    }

    /// Measures a node's restart and a new node's join, then verifies every family.
    async fn recover(mut self, rate: Option<u32>) -> Result<SizeReport> {
        self.footprint.end(&self.cluster, self.families)?;
        let restart = recovery::restart(&mut self.cluster).await?;
        let mut load = Load::start(self.callers, rate);
        let join = load.during(recovery::join(&mut self.cluster)).await?;
        let (callers, _) = load.stop().await?;
        rotate::check(&self.tenants, Caller::gather(callers), Some(Instant::now() + CHECK_WITHIN))
            .await?;
        nodes::stop(&mut self.cluster).await?;
        Ok(SizeReport {
            families: self.families as u64,
            created: self.created,
            created_last_tenth_per_s: self.last_tenth_per_s,
            turns: self.turns,
            steady_turns: self.steady_turns,
            footprint: self.footprint,
            restart_s: restart.map(|took| rounded(took.as_secs_f64())),
            join_s: join.map(|joined| rounded(joined.took.as_secs_f64())),
            join_peak_bytes: join.and_then(|joined| joined.peak_bytes),
        })
    }
}
