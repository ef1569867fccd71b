//! Simulates one seed.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use jeton_core::level::Level;
use jeton_core::planted::Fault;
use jeton_server::config::Timing;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use rand_of_system::SeedableRng as _;
use rand_of_system::rngs::StdRng;

use crate::callers::Callers;
use crate::faults::{Counts, Faults};
use crate::node::{CALLERS, Cluster, Machine, address};
use crate::regions::Regions;
use crate::stage::Stage;
use crate::world::{chance, choose, now};
use crate::{work, world};

/// The delay before the first fault, which lets the cluster form.
const QUIET: Duration = Duration::from_secs(3);
/// The first long seed. Lower seeds are short enough for the ordinary tests.
const SHORT: u64 = 100;
/// The first seed that tests local checks.
const LOCAL_CHECKS: u64 = 1_000_000;
/// The first seed that only tests outages longer than the grace.
const OUTAGES: u64 = 2_000_000;
/// The simulated time after which a run counts as hung.
const LONGEST: Duration = Duration::from_secs(1_800);
/// Futures of unoptimized servers are large.
const STACK_BYTES: usize = 256 << 20;

/// The summary of a successful run.
#[derive(Debug)]
pub struct Report {
    seed: u64,
    took: Duration,
    operations: usize,
    changes: usize,
    faults: Counts,
    trace: u64,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, took, operations, changes, faults, trace } = self;
        let Counts { crashes, partitions, disks, clocks, upgrades } = faults;
        write!(
            f,
            "seed {seed} {operations} operations {crashes} crashes {partitions} partitions \
             {disks} disk-faults {clocks} clock-faults {changes} member-changes \
             {upgrades} upgrades {} simulated-seconds trace {trace:016x}",
            took.as_secs()
        )
    }
}

/// Simulates a seed on a new thread, so that the seed also determines the order of hash maps.
pub fn run(seed: u64, planted: Option<Fault>) -> Result<Report> {
    if let Some(fault) = planted {
        fault.plant();
    }
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let simulated = thread.spawn(move || simulate(seed))?.join();
    simulated.map_err(|_| anyhow!("seed {seed} panicked"))?
}

fn simulate(seed: u64) -> Result<Report> {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    // Omit timestamps, because the system clock is stopped.
    tracing_subscriber::fmt().with_env_filter(filter).without_time().init();
    world::begin(seed);
    work::begin();
    let delay_ms = choose(|rng| *[1, 5, 20, 75, 150].choose(rng).unwrap_or(&1));
    let has_regions = seed % 2 == 1;
    let mut cluster = Cluster {
        voters: if chance(30) { 5 } else { 3 },
        timing: if delay_ms > 20 || has_regions { Timing::Regions } else { Timing::Local },
        regions: None,
        changes: chance(25),
        keys: true,
        local_checks: (LOCAL_CHECKS..OUTAGES).contains(&seed),
        only_outages: seed >= OUTAGES,
        operations: if seed < SHORT { 0 } else { 2_000 },
    };
    // Some members may run an older release.
    let older = Level(choose(|rng| rng.random_range(0..Level::KNOWN.0)));
    let old_percent = if chance(30) && seed < LOCAL_CHECKS { 50 } else { 0 };
    cluster.keys = old_percent == 0 || older >= Level::OF_KEYS;
    cluster.regions = has_regions.then(Regions::chosen);
    let tick_ms = if has_regions { 2 } else { (delay_ms / 5).clamp(1, 5) };
    println!("{cluster:?}; without regions, messages take up to {delay_ms} ms");
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(LONGEST)
        .tick_duration(Duration::from_millis(tick_ms))
        .tcp_capacity(65_536)
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::from_millis(delay_ms))
        .enable_random_order()
        .build();
    let nodes = cluster.voters + usize::from(cluster.changes);
    let machines = (1..=nodes).map(|number| {
        let is_old = number <= cluster.voters && chance(old_percent);
        let slow_percent = if cluster.local_checks && chance(70) { 5 } else { 0 };
        Machine::new(number, if is_old { older } else { Level::KNOWN }, slow_percent)
    });
    let machines: Vec<_> = machines.collect();
    for machine in &machines {
        let machine = Rc::clone(machine);
        sim.host(address(machine.number), move || Rc::clone(&machine).serve(cluster));
    }
    let stage = Stage::new();
    let calling = Rc::clone(&stage);
    sim.client(address(CALLERS), async move {
        let callers = Callers::connect(calling, cluster).await?;
        Ok(callers.perform().await?)
    });
    cluster.regions.inspect(|regions| regions.lay(&sim, nodes));
    let mut faults = Faults::new(machines, Rc::clone(&stage), QUIET, cluster.timing);
    faults.has_standstills = seed >= SHORT;
    loop {
        world::set_now(sim.elapsed());
        if sim.step().map_err(|error| anyhow!("at {} ms: {error:?}", now().as_millis()))? {
            break;
        }
        faults.turn(&mut sim)?;
    }
    let Counts { crashes, partitions, .. } = faults.counts;
    let is_long = (SHORT..LOCAL_CHECKS).contains(&seed);
    ensure!(!is_long || crashes > 0 && partitions > 0, "too little has failed");
    Ok(Report {
        seed,
        took: now(),
        operations: stage.operations.get(),
        changes: stage.changes.get(),
        faults: faults.counts,
        trace: world::traced(),
    })
}
