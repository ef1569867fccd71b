//! Simulates one seed in this process.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use jeton_core::level::Level;
use rand_of_system::SeedableRng as _;
use rand_of_system::rngs::StdRng;
use turmoil::Sim;

use crate::callers::Callers;
use crate::control::FaultControl;
use crate::faults::{FaultCounts, FaultInjector};
use crate::node::{CALLERS_HOST, ClusterConfig, FOREIGN_HOST, Machine, address};
use crate::partial_failures::FaultKind;
use crate::plan::{Feature, Plan, scripts};
use crate::runner::Run;
use crate::world::now;
use crate::{work, world};

/// The simulated time after which a run counts as hung.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The stack size of the simulation's thread. The servers' futures are very large in an unoptimized
/// build.
const STACK_BYTES: usize = 256 << 20;

/// The summary of a successful run. `scripts/simulate` adds up its counts.
#[derive(Debug)]
pub struct Report {
    seed: u64,
    counts: Vec<(usize, String)>,
    trace: u64,
}

impl Report {
    fn new(seed: u64, control: &FaultControl, faults: FaultCounts) -> Self {
        let counts = [
            (control.operations.get(), "operations"),
            (control.local_checks.get(), "local-checks"),
            (faults.crashes, "crashes"),
            (faults.partitions, "partitions"),
            (faults.disks, "disk-faults"),
            (faults.clocks, "clock-faults"),
            (control.member_changes.get(), "member-changes"),
            (faults.upgrades, "upgrades"),
            (now().as_secs() as usize, "simulated-seconds"),
        ];
        let mut counts = Vec::from(counts.map(|(count, name)| (count, name.to_owned())));
        for ([a, b], has_met) in control.features.pairs() {
            counts.push((usize::from(has_met), format!("{a:?}+{b:?}")));
        }
        Self { seed, counts, trace: world::trace_hash() }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}", self.seed)?;
        self.counts.iter().try_for_each(|(count, name)| write!(f, " {count} {name}"))?;
        write!(f, " trace {:016x}", self.trace)
    }
}

/// Simulates a seed on a new thread, so that the seed also determines the order of hash maps.
pub fn run(run: Run) -> Result<Report> {
    if let Some(fault) = run.fault {
        fault.plant();
    }

    let seed = run.seed;
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let simulation_result = thread.spawn(move || simulate(seed, run.script.as_deref()))?.join();
    simulation_result.map_err(|_| anyhow!("seed {seed} panicked"))?
}

fn simulate(seed: u64, script: Option<&str>) -> Result<Report> {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    // Omit timestamps, because the system clock is stopped.
    tracing_subscriber::fmt().with_env_filter(filter).without_time().init();
    world::init(seed);
    work::install();

    let mut plan = script.map_or_else(|| Ok(Plan::random()), scripts::plan)?;
    plan.cluster.may_hang_disks = plan.scenario().is_some_and(|scenario| scenario.hangs_disk());
    println!("{plan:?}");
    let cluster = plan.cluster;
    let mut sim = new_network(seed, &plan);
    let machines = add_machines(&mut sim, &plan);

    let control = FaultControl::new();
    control.features.set(Feature::Regions, cluster.regions.is_some());
    let mut faults = FaultInjector::new(machines.clone(), Rc::clone(&control), cluster);

    // turmoil would erase the type of an error, and so the invariant that it names.
    let verdict = Rc::new(Cell::new(Ok(())));
    let callers = take_steps(Rc::clone(&control), machines, plan);
    let callers_verdict = Rc::clone(&verdict);
    sim.client(address(CALLERS_HOST), async move {
        callers_verdict.set(callers.await);
        Ok(())
    });
    cluster.regions.inspect(|regions| regions.set_latencies(&sim, cluster.nodes()));

    // Alternate between a tick of the simulation and the fault injector, until the callers finish.
    loop {
        world::set_now(sim.elapsed());
        if sim.step().map_err(|error| anyhow!("at {} ms: {error}", now().as_millis()))? {
            break;
        }
        faults.step(&mut sim)?;
    }

    verdict.replace(Ok(()))?;
    Ok(Report::new(seed, &control, faults.counts))
}

async fn take_steps(
    control: Rc<FaultControl>,
    machines: Vec<Rc<Machine>>,
    plan: Plan,
) -> Result<()> {
    let callers = Callers::connect(control, plan.cluster, machines).await?;
    for step in plan.steps {
        println!("{:>7} step {step:?}", now().as_millis());
        let result = step.run(&callers).await;
        result.with_context(|| format!("at {} ms, in the step {step:?}", now().as_millis()))?;
    }
    Ok(())
}

/// Creates a network without hosts.
fn new_network(seed: u64, plan: &Plan) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(SIMULATION_TIMEOUT)
        .tick_duration(Duration::from_millis(plan.tick_ms()))
        .tcp_capacity(65_536)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::from_millis(plan.delay_ms))
        .enable_random_order()
        .build()
}

/// Adds one host for each node. Returns the machines of the cluster's nodes.
fn add_machines(sim: &mut Sim<'_>, plan: &Plan) -> Vec<Rc<Machine>> {
    let mut machines = Vec::new();
    for index in 0..plan.cluster.nodes() {
        let level = plan.levels.get(index).copied().unwrap_or(Level::KNOWN);
        let machine = Machine::new(index + 1, level);
        machine.leader_priority.set(plan.priorities.get(index).copied().unwrap_or(1));
        add_host(sim, &machine, plan.cluster);
        machines.push(machine);
    }

    if plan
        .scenario()
        .is_some_and(|scenario| scenario.first_fault.kind == FaultKind::ForeignCluster)
    {
        // The clock makes the foreign cluster the older one, by a day.
        let foreigner = Machine::new(FOREIGN_HOST, Level::KNOWN);
        foreigner.set_clock(-86_400_000);
        add_host(sim, &foreigner, plan.cluster);
    }
    machines
}

fn add_host(sim: &mut Sim<'_>, machine: &Rc<Machine>, cluster: ClusterConfig) {
    let machine = Rc::clone(machine);
    sim.host(address(machine.number), move || Rc::clone(&machine).serve(cluster));
}
