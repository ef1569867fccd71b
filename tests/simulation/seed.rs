//! Simulates one seed.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use jeton_core::level::Level;
use jeton_core::planted::PlantedFault;
use jeton_server::config::Timing;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use rand_of_system::SeedableRng as _;
use rand_of_system::rngs::StdRng;
use turmoil::Sim;

use crate::callers::Callers;
use crate::control::FaultControl;
use crate::faults::{FaultCounts, FaultInjector};
use crate::node::{CALLERS_HOST, ClusterConfig, FOREIGN_HOST, Machine, address};
use crate::partial_failures::{self, FaultKind, Scenario};
use crate::regions::RegionRoundTrips;
use crate::world::{chance, choose, now, with_independent_rng};
use crate::{work, world};

/// The delay before the first fault, which lets the cluster form.
const FIRST_FAULT_DELAY: Duration = Duration::from_secs(3);
/// The lowest seed that selects a long simulation. The simulations of lower seeds are short enough
/// for the ordinary test suite.
const FIRST_LONG_SEED: u64 = 100;
/// The lowest seed whose simulation tests the token checks that a node serves from its own state.
const FIRST_LOCAL_CHECKS_SEED: u64 = 1_000_000;
/// The lowest seed whose simulation tests only outages that last longer than a token's grace.
const FIRST_OUTAGE_SEED: u64 = 2_000_000;
/// The lowest seed whose simulation tests slow and partial failures.
const FIRST_PARTIAL_FAILURE_SEED: u64 = 3_000_000;
/// The simulated time after which a run counts as hung.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(1_800);
/// The stack size of the simulation's thread. The servers' futures are very large in an unoptimized
/// build.
const STACK_BYTES: usize = 256 << 20;

/// The summary of a successful run.
#[derive(Debug)]
pub struct Report {
    seed: u64,
    elapsed: Duration,
    operations: usize,
    changes: usize,
    faults: FaultCounts,
    trace: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, elapsed, operations, changes, faults, trace } = self;
        let FaultCounts { crashes, partitions, disks, clocks, upgrades } = faults;
        write!(
            f,
            "seed {seed} {operations} operations {crashes} crashes {partitions} partitions \
             {disks} disk-faults {clocks} clock-faults {changes} member-changes \
             {upgrades} upgrades {} simulated-seconds trace {trace:016x}",
            elapsed.as_secs()
        )
    }
}

/// Simulates a seed on a new thread, so that the seed also determines the order of hash maps.
pub fn run(seed: u64, planted: Option<PlantedFault>) -> Result<Report> {
    if let Some(fault) = planted {
        fault.plant();
    }

    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let simulation_result = thread.spawn(move || simulate(seed))?.join();
    simulation_result.map_err(|_| anyhow!("seed {seed} panicked"))?
}

fn simulate(seed: u64) -> Result<Report> {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    // Omit timestamps, because the system clock is stopped.
    tracing_subscriber::fmt().with_env_filter(filter).without_time().init();
    world::init(seed);
    work::install();

    if seed < FIRST_PARTIAL_FAILURE_SEED {
        simulate_short_faults(seed)
    } else {
        simulate_partial_failures(seed)
    }
}

/// Runs many calls under many faults, each of which lasts a few seconds.
fn simulate_short_faults(seed: u64) -> Result<Report> {
    // Choose the cluster's configuration with the seeded random generator.
    let delay_ms = choose(|rng| *[1, 5, 20, 75, 150].choose(rng).unwrap_or(&1));
    let has_regions = seed % 2 == 1;
    let mut cluster = ClusterConfig {
        voters: if chance(30) { 5 } else { 3 },
        timing: if delay_ms > 20 || has_regions { Timing::Regions } else { Timing::Local },
        regions: None,
        changes_members: chance(25),
        supports_redis: true,
        local_checks: (FIRST_LOCAL_CHECKS_SEED..FIRST_OUTAGE_SEED).contains(&seed),
        only_outages: seed >= FIRST_OUTAGE_SEED,
        operations_min: if seed < FIRST_LONG_SEED { 0 } else { 2_000 },
        has_host_names: false,
        treats_bases_as_large: false,
        may_hang_disks: false,
    };
    with_independent_rng(0, || {
        cluster.has_host_names = chance(50);
        cluster.treats_bases_as_large = chance(50);
    });

    // Some members may run an older release.
    let old_level = Level(choose(|rng| rng.random_range(0..Level::KNOWN.0)));
    let old_percent = if chance(30) && seed < FIRST_LOCAL_CHECKS_SEED { 50 } else { 0 };
    cluster.supports_redis = old_percent == 0 || old_level >= Level::OF_KEYS;
    cluster.regions = has_regions.then(RegionRoundTrips::random);
    let tick_ms = if has_regions { 2 } else { (delay_ms / 5).clamp(1, 5) };
    println!("{cluster:?}; without regions, messages take up to {delay_ms} ms");

    let mut sim = new_network(seed, tick_ms, delay_ms);

    // Add one host per node, and one for all callers.
    let nodes = cluster.voters + usize::from(cluster.changes_members);
    let machines = (1..=nodes).map(|number| {
        let has_old_level = number <= cluster.voters && chance(old_percent);
        let drift_percent = if cluster.local_checks && chance(70) { 5 } else { 0 };
        Machine::new(number, if has_old_level { old_level } else { Level::KNOWN }, drift_percent)
    });
    let machines: Vec<_> = machines.collect();
    machines.iter().for_each(|machine| add_host(&mut sim, machine, cluster));

    let control = FaultControl::new();
    let callers_control = Rc::clone(&control);
    sim.client(address(CALLERS_HOST), async move {
        let callers = Callers::connect(callers_control, cluster).await?;
        Ok(callers.run().await?)
    });
    cluster.regions.inspect(|regions| regions.set_latencies(&sim, nodes));

    let mut faults = FaultInjector::new(machines, Rc::clone(&control), FIRST_FAULT_DELAY, cluster);
    faults.has_random_freezes = seed >= FIRST_LONG_SEED;

    let report = run_to_end(seed, sim, faults, &control)?;
    let FaultCounts { crashes, partitions, .. } = report.faults;
    let is_long_run = (FIRST_LONG_SEED..FIRST_LOCAL_CHECKS_SEED).contains(&seed);
    ensure!(!is_long_run || crashes > 0 && partitions > 0, "too few faults were injected");
    Ok(report)
}

/// Runs few calls under one or two faults that last up to minutes.
fn simulate_partial_failures(seed: u64) -> Result<Report> {
    let scenario = Scenario::new(seed - FIRST_PARTIAL_FAILURE_SEED);
    println!("{scenario:?}");
    let cluster = scenario.cluster;

    // The nodes are mostly idle, so long ticks save much of the CPU time.
    let tick_ms = if cluster.regions.is_some() { 10 } else { 5 };
    let delay_ms = 1;
    let mut sim = new_network(seed, tick_ms, delay_ms);

    let drift_percent = 0;
    let new_machine = |number| Machine::new(number, Level::KNOWN, drift_percent);
    let machines: Vec<_> = (1..=cluster.voters).map(new_machine).collect();
    for (machine, priority) in machines.iter().zip(&scenario.priorities) {
        machine.leader_priority.set(*priority);
        add_host(&mut sim, machine, cluster);
    }
    if scenario.first_fault.kind == FaultKind::ForeignCluster {
        // The clock makes the foreign cluster the older one, by a day.
        let foreigner = new_machine(FOREIGN_HOST);
        foreigner.set_clock(-86_400_000);
        add_host(&mut sim, &foreigner, cluster);
    }

    let control = FaultControl::new();
    let mut faults =
        FaultInjector::new(machines.clone(), Rc::clone(&control), Duration::ZERO, cluster);
    faults.act_only_on_request();

    let callers_control = Rc::clone(&control);
    sim.client(address(CALLERS_HOST), async move {
        let callers = Callers::connect(callers_control, cluster).await?;
        Ok(partial_failures::run(&callers, &machines, &scenario).await?)
    });
    cluster.regions.inspect(|regions| regions.set_latencies(&sim, cluster.voters));
    run_to_end(seed, sim, faults, &control)
}

/// Creates a network without hosts, in which messages take up to `delay_ms`.
fn new_network(seed: u64, tick_ms: u64, delay_ms: u64) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(SIMULATION_TIMEOUT)
        .tick_duration(Duration::from_millis(tick_ms))
        .tcp_capacity(65_536)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::from_millis(delay_ms))
        .enable_random_order()
        .build()
}

fn add_host(sim: &mut Sim<'_>, machine: &Rc<Machine>, cluster: ClusterConfig) {
    let machine = Rc::clone(machine);
    sim.host(address(machine.number), move || Rc::clone(&machine).serve(cluster));
}

/// Alternates between a tick of the simulation and the fault injector, until the callers finish.
fn run_to_end(
    seed: u64,
    mut sim: Sim<'_>,
    mut faults: FaultInjector,
    control: &FaultControl,
) -> Result<Report> {
    loop {
        world::set_now(sim.elapsed());
        if sim.step().map_err(|error| anyhow!("at {} ms: {error:?}", now().as_millis()))? {
            break;
        }
        faults.step(&mut sim)?;
    }

    Ok(Report {
        seed,
        elapsed: now(),
        operations: control.operations.get(),
        changes: control.member_changes.get(),
        faults: faults.counts,
        trace: world::trace_hash(),
    })
}
