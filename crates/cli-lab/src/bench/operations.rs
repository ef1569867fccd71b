//! `jeton bench rotate`, `validate`, `read`, `consume`, `lock` and `mixed`: repeats one operation,
//! or a mix of them, on nodes with fsync enabled.
//!
//! Each caller owns a share of the families, records or locks, uses them round-robin, and verifies
//! every response. A run may have several steps with increasing concurrency or rate, which show how
//! latency grows with throughput.

pub mod consume;
pub mod lock;
pub mod mixed;
pub mod read;
pub mod report;
pub mod rotate;
pub mod validate;

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use jeton_client::Tenant;
use jeton_nodes::cluster::Cluster;

use super::fill;
use super::footprint::Footprint;
use super::load::{self, Workload};
use super::nodes::{self, NodesArgs};
use super::order::spread;
use super::plot::PlotFile;
use super::report::{LoadSummary, as_f64};
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::parallel;
use report::{LoadReport, LoadStepResult};

/// The options shared by the benchmarks that repeat an operation, such as `jeton bench rotate`.
#[derive(Debug, Clone, Args)]
pub struct LoadArgs {
    /// The nodes.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Number of callers, each of which waits for one answer at a time. With several numbers, each
    /// is measured in a step of its own.
    #[arg(long, value_name = "COUNT,…", value_delimiter = ',', default_value = "256")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: Vec<u32>,
    /// Send this many operations per second, at even intervals, instead of each after the last
    /// answer. Latencies then count from when an operation was due, so that a pause of the nodes
    /// affects all operations that it delays. With several numbers, each is measured in a step of
    /// its own.
    #[arg(long, value_name = "PER_SECOND,…", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub rate: Vec<u32>,
    /// How long each step is measured, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// How long the load runs before the measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=86_400))]
    pub warmup: u64,
    /// Send every operation as a separate call instead of sharing messages on a stream.
    #[arg(long)]
    pub unary: bool,
    /// Number of connections that the callers share.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub connections: u32,
    /// Connect to any node instead of the leader.
    #[arg(long)]
    pub any_node: bool,
    /// Draw latency against throughput into this SVG file.
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
}

/// The options of benchmarks that use families.
#[derive(Debug, Clone, Args)]
pub struct FamiliesArgs {
    /// The options of the load.
    #[command(flatten)]
    pub load: LoadArgs,
    /// Number of families that are used in turn, at least one for each caller. Even a short run
    /// spreads evenly over all of them.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub families: u32,
}

/// The target of one operation: a family, a record or a lock.
pub trait OperationTarget: Send + 'static {
    /// Per-caller state that persists between operations.
    type CallerState: Default + Send;

    /// Runs the operation once, and verifies the response. `sequence` increases by one with each of
    /// the caller's operations.
    fn execute(
        &mut self,
        tenant: &Tenant,
        sequence: usize,
        state: &mut Self::CallerState,
    ) -> impl Future<Output = Result<()>> + Send;
}

/// A simulated client with one request in flight. It runs the operation on its items (families,
/// records or locks) round-robin, and must have at least one.
#[derive(Debug)]
pub struct Caller<I: OperationTarget> {
    tenant: Tenant,
    items: Vec<I>,
    completed_count: usize,
    /// The sequence number of this caller's first operation. In `jeton bench mixed`, that number
    /// selects the operation. Each caller starts at a different number, so that they don't all run
    /// the same operation at once.
    first_sequence: usize,
    state: I::CallerState,
}

impl<I: OperationTarget> Caller<I> {
    /// Creates `callers` callers, and distributes `items` among them in the scattered order of
    /// [`spread`]. Even a short run then uses items from all parts of the list.
    pub fn distribute(tenants: &[Tenant], items: Vec<I>, callers: u32) -> Vec<Self> {
        let callers = callers as usize;
        let mut assigned_callers: Vec<Self> = (0..callers)
            .map(|caller| Self {
                tenant: tenants[caller % tenants.len()].clone(),
                items: Vec::with_capacity(items.len() / callers + 1),
                completed_count: 0,
                first_sequence: caller,
                state: I::CallerState::default(),
            })
            .collect();

        // Wrap each item in an `Option`, so that it can be moved out without shifting the others.
        let mut items: Vec<Option<I>> = items.into_iter().map(Some).collect();
        for (sequence, index) in spread(items.len()).enumerate() {
            assigned_callers[sequence % callers].items.extend(items[index].take());
        }
        assigned_callers
    }

    /// Collects the items of all callers.
    pub fn gather(callers: Vec<Self>) -> Vec<I> {
        callers.into_iter().flat_map(|caller| caller.items).collect()
    }
}

impl<I: OperationTarget> Workload for Caller<I> {
    async fn send_request(&mut self) -> Result<()> {
        let index = self.completed_count % self.items.len();
        let sequence = self.first_sequence + self.completed_count;
        self.items[index].execute(&self.tenant, sequence, &mut self.state).await?;
        self.completed_count += 1;
        Ok(())
    }
}

/// The load during one step of a run.
struct LoadStep {
    /// The number of callers.
    in_flight: u32,
    /// Operations per second. With `None`, each caller sends as soon as it has a response.
    rate: Option<u32>,
}

impl LoadArgs {
    /// Returns the number of callers and the optional request rate for each step of the run.
    fn load_steps(&self) -> Result<Vec<LoadStep>> {
        match (self.in_flight.as_slice(), self.rate.as_slice()) {
            (callers, []) => {
                Ok(callers.iter().map(|&in_flight| LoadStep { in_flight, rate: None }).collect())
            }
            (&[in_flight], rates) => {
                Ok(rates.iter().map(|&rate| LoadStep { in_flight, rate: Some(rate) }).collect())
            }
            _ => {
                Err(UsageError::error("with --rate, give one --in-flight: it counts for all steps"))
            }
        }
    }

    /// Validates the options before the slow setup begins, and prepares the plot file, if any.
    /// `item_count` is the number of families, records or locks, and `flag` names the flag that
    /// sets it.
    fn validate(&self, item_count: u32, flag: &str) -> Result<Option<PlotFile>> {
        self.load_steps()?;
        if self.in_flight.iter().any(|callers| *callers > item_count) {
            let problem = format!("--{flag} must be at least --in-flight: one for each caller");
            return Err(UsageError::error(problem));
        }
        self.plot.as_deref().map(PlotFile::new).transpose()
    }

    async fn connect_tenants(&self, cluster: &Cluster) -> Result<Vec<Tenant>> {
        let uses_unary_calls = self.unary;
        let prefer_leader = !self.any_node;
        let config = |config: jeton_client::Config| {
            config.unary(uses_unary_calls).prefer_leader(prefer_leader)
        };
        nodes::connect_tenants(cluster, self.connections, config).await
    }

    /// Runs the benchmark at each configured concurrency or rate in turn. Returns the items and the
    /// measurements.
    async fn measure<I: OperationTarget>(
        &self,
        cluster: &Cluster,
        tenants: &[Tenant],
        mut items: Vec<I>,
    ) -> Result<(Vec<I>, Vec<LoadStepResult>)> {
        let warmup = Duration::from_secs(self.warmup);
        let duration = Duration::from_secs(self.seconds);
        let steps = self.load_steps()?;

        let mut results = Vec::new();
        for &LoadStep { in_flight, rate } in &steps {
            let callers = Caller::distribute(tenants, items, in_flight);
            let (callers, measurement) =
                load::measure(cluster, callers, warmup, duration, rate).await?;
            items = Caller::gather(callers);

            let summary = LoadSummary::new(&measurement);
            if steps.len() > 1 {
                let throughput = summary.ops_per_s;
                let p99 = as_f64(summary.p99_us) / 1_000.0;
                let rate_label = rate.map(|rate| format!(" at {rate}/s")).unwrap_or_default();
                print_stderr(&format!(
                    "{in_flight} in flight{rate_label}: {throughput:.0}/s, p99 {p99:.1} ms"
                ));
            }

            results.push(LoadStepResult { in_flight, rate, figures: summary });
        }
        Ok((items, results))
    }
}

/// Benchmarks an operation on families. `to_item` and `to_family` convert between a family and the
/// operation's item.
async fn run_on_families<I: OperationTarget>(
    args: FamiliesArgs,
    format: OutputFormat,
    operation_name: &'static str,
    to_item: impl Fn(rotate::Family) -> I,
    to_family: impl Fn(I) -> rotate::Family,
) -> Result<Exit> {
    let FamiliesArgs { load, families } = args;
    let plot = load.validate(families, "families")?;
    let mut cluster = load.nodes.start().await?;
    let tenants = load.connect_tenants(&cluster).await?;

    let mut footprint = Footprint::empty(&cluster);
    let fill_result = fill::create_families(
        &tenants,
        families,
        parallel::BULK_CALLERS,
        None,
        fill::default_family,
    )
    .await?;
    footprint.record_filled(&cluster);

    let items = rotate::Family::from_fill(fill_result).into_iter().map(to_item).collect();
    let (items, steps) = load.measure(&cluster, &tenants, items).await?;
    footprint.record_end(&cluster, families as usize)?;
    rotate::verify_generations(&tenants, items.into_iter().map(to_family).collect(), None).await?;

    let durability = load.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;
    let item_count = ("families", families);
    LoadReport { operation_name, steps, durability, item_count, footprint: Some(footprint) }
        .print(format, plot)
}
