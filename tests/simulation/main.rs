//! Simulates whole clusters: the real server and the real client, on a network, disks and clocks
//! that exist only in memory. All that happens follows from one seed, so that each failure can be
//! replayed.
//!
//! ```text
//!  seed.rs     sets up, runs and reports a single seed     work.rs      background job scheduling
//!  faults.rs   what fails, and when                        network.rs   connections
//!  callers.rs  what clients and operators do meanwhile     node.rs      a server and its machine
//!  invariants  what must hold                              world.rs     time, choices, trace
//!  regions.rs  distances between the nodes                 links.rs     slow and lossy links
//!  partial_failures.rs  faults that last minutes
//! ```
//!
//! Each seed runs in its own process, because `mad_turmoil` replaces the system's random generator
//! for the whole process. That makes the order of hash maps and of `select!` deterministic, too.

#![allow(clippy::disallowed_methods)] // tests read their own files

mod callers;
mod control;
mod faults;
mod held_messages;
mod invariants;
mod links;
mod network;
mod node;
mod partial_failures;
mod regions;
mod seed;
mod work;
mod world;

use std::fmt;
use std::num::NonZero;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use jeton_core::planted::PlantedFault;
use parking_lot::Mutex;

/// The environment variable that selects a single seed to simulate in this process.
const SEED_ENV: &str = "JETON_SIMULATION_SEED";
/// The environment variable that selects a planted fault: a deliberate bug that the simulation must
/// detect.
const FAULT_ENV: &str = "JETON_SIMULATION_FAULT";
/// The seeds of the short simulations. A deliberate bug (planted fault) counts as detected if it
/// makes one of these simulations fail.
const SEEDS: [u64; 6] = [12, 1, 6, 11, 10, 2];
/// This number of short simulations is part of every test run.
const QUICK_SEED_COUNT: usize = 3;
/// The seeds that simulate local checks (token checks that a node serves from its own state) in
/// every test run. They are also used to detect the deliberate bugs in local checks.
const LOCAL_SEEDS: [u64; 3] = [1_000_012, 1_000_026, 1_000_001];
/// The seeds that simulate long outages in every test run. They are also used to detect the
/// deliberate bugs in the handling of outages.
const OUTAGE_SEEDS: [u64; 1] = [2_000_000];
/// The seeds of the scripted partial failures.
const PARTIAL_FAILURE_SEEDS: Range<u64> = 3_000_000..3_000_036;
/// The scripted partial failures that are simulated in every test run.
const QUICK_PARTIAL_FAILURE_SEEDS: [u64; 2] = [3_000_002, 3_000_013];
/// The deliberate bugs that every test run plants: one for each group of invariants.
const QUICK_FAULTS: [PlantedFault; 6] = [
    PlantedFault::LostSync,
    PlantedFault::UnconfirmedRead,
    PlantedFault::SecondSuccessor,
    PlantedFault::UnlistedEnd,
    PlantedFault::UnnoticedOutage,
    PlantedFault::StuckLeader,
];
/// The deliberate bugs (planted faults) that a simulation with the first seed in [`SEEDS`] doesn't
/// detect. Each bug is paired with a seed that is likely to detect it, which the test tries first.
const LIKELY_SEEDS: [(PlantedFault, u64); 9] = [
    (PlantedFault::DivergentReplica, 11),
    (PlantedFault::ForgottenReply, 1),
    (PlantedFault::IdleWinner, 1),
    (PlantedFault::IgnoredPromise, 1),
    (PlantedFault::MissedShortcut, 1),
    (PlantedFault::ShortWait, 1_000_020),
    (PlantedFault::UncountedVotes, 23),
    (PlantedFault::UnsyncedPromise, 1),
    (PlantedFault::WallTimeLease, 6),
];
/// The number of short simulations that run twice with the same seed, to check that they are
/// deterministic.
const REPEATED_SEED_COUNT: usize = 2;
/// `seeds.txt` lists the seeds that have exposed bugs. This number of seeds at the end of that file
/// is simulated in every test run.
const RECENT_REGRESSION_COUNT: usize = 2;
const FAULTS_DISABLED_MESSAGE: &str =
    "a release build needs --features jeton-core/planted-faults for this";

/// A test case, listed and filtered as in Rust's standard test harness.
struct Test {
    check: PassCondition,
    /// Whether the test is so slow that it runs only in the scheduled CI checks. An ordinary test
    /// run reports it as ignored.
    is_scheduled: bool,
}

/// The condition that a test checks.
enum PassCondition {
    /// The simulation with this seed must pass. If `repeat` is set, it runs twice, and both runs
    /// must produce the same report.
    Seed { seed: u64, repeat: bool },
    /// With this deliberate bug enabled, the simulation must fail for at least one seed.
    Planted(PlantedFault),
}

/// Simulates the seed in [`SEED_ENV`] if that variable is set. Otherwise acts as a test harness,
/// and runs the tests that the arguments select.
fn main() -> Result<()> {
    if let Ok(seed) = std::env::var(SEED_ENV) {
        println!("{}", seed::run(seed.parse().context(SEED_ENV)?, planted_fault_from_env()?)?);
        return Ok(());
    }

    // Parse the arguments that `cargo test` and nextest pass to a test binary.
    let args: Vec<String> = std::env::args().skip(1).collect();
    let has_flag = |arg: &str| args.iter().any(|given| given == arg);
    let mut names: Vec<&String> = Vec::new();
    let mut skip_filters: Vec<&String> = Vec::new();
    let mut remaining = args.iter();
    while let Some(arg) = remaining.next() {
        match arg.as_str() {
            // These flags take a value.
            "--format" | "--color" | "--test-threads" => drop(remaining.next()),
            "--skip" => skip_filters.extend(remaining.next()),
            flag if flag.starts_with('-') => {}
            _ => names.push(arg),
        }
    }

    let exact = has_flag("--exact");
    let is_selected = |test: &Test| {
        let name = test.to_string();
        let is_match = |part: &&String| if exact { name == **part } else { name.contains(*part) };
        (names.is_empty() || names.iter().any(is_match)) && !skip_filters.iter().any(is_match)
    };

    let mut tests = tests()?;
    tests.retain(|test| is_selected(test) && (test.is_scheduled || !has_flag("--ignored")));
    if has_flag("--list") {
        tests.iter().for_each(|test| println!("{test}: test"));
        return Ok(());
    }

    if !has_flag("--ignored") && !has_flag("--include-ignored") {
        for test in tests.extract_if(.., |test| test.is_scheduled) {
            println!("{test}: ignored: it takes long, and runs with --ignored");
        }
    }

    // Run the tests on one worker thread per CPU.
    let queue = Mutex::new(tests.into_iter());
    let failed = AtomicBool::new(false);
    let worker = || {
        loop {
            let next = queue.lock().next();
            let Some(test) = next else { return };
            match test.check.run() {
                Ok(summary) => println!("{test}: ok: {summary}"),
                Err(error) => {
                    println!("{test}: FAILED: {error:#}");
                    failed.store(true, Ordering::Relaxed);
                }
            }
        }
    };

    std::thread::scope(|threads| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            threads.spawn(worker);
        }
    });
    ensure!(!failed.into_inner(), "some tests failed");
    Ok(())
}

fn tests() -> Result<Vec<Test>> {
    // Regression seeds, which have exposed a bug before.
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).join("simulation/seeds.txt");
    let list = std::fs::read_to_string(list)?;
    let regressions = list.lines().filter(|line| !line.starts_with('#'));
    let regressions =
        regressions.map(|line| line.parse().with_context(|| format!("invalid seed: {line}")));
    let regressions: Vec<u64> = regressions.collect::<Result<_>>()?;
    let older_regressions =
        &regressions[..regressions.len().saturating_sub(RECENT_REGRESSION_COUNT)];

    let planted_bug_tests = PlantedFault::ALL.iter().map(|fault| Test {
        check: PassCondition::Planted(*fault),
        is_scheduled: !QUICK_FAULTS.contains(fault),
    });

    let seeds =
        SEEDS.iter().chain(&regressions).chain(&LOCAL_SEEDS).chain(&OUTAGE_SEEDS).enumerate();
    let seeds = seeds.map(|(index, &seed)| Test {
        check: PassCondition::Seed { seed, repeat: index < REPEATED_SEED_COUNT },
        is_scheduled: older_regressions.contains(&seed)
            || SEEDS[QUICK_SEED_COUNT..].contains(&seed),
    });
    let partial_failures = PARTIAL_FAILURE_SEEDS.map(|seed| Test {
        check: PassCondition::Seed { seed, repeat: false },
        is_scheduled: !QUICK_PARTIAL_FAILURE_SEEDS.contains(&seed),
    });
    Ok(planted_bug_tests.chain(seeds).chain(partial_failures).collect())
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_scheduled {
            f.write_str("scheduled::")?;
        }
        match &self.check {
            PassCondition::Seed { seed, repeat: false } => write!(f, "seed_{seed}_passes"),
            PassCondition::Seed { seed, repeat: true } => {
                write!(f, "seed_{seed}_passes_twice_alike")
            }
            PassCondition::Planted(fault) => write!(f, "planted::{fault:?}_is_found"),
        }
    }
}

impl PassCondition {
    /// Runs the check, and returns a one-line summary.
    fn run(&self) -> Result<String> {
        match *self {
            Self::Seed { seed, repeat } => {
                let report = expect_pass(seed)?;
                ensure!(
                    !repeat || report == expect_pass(seed)?,
                    "another run differs from {report}"
                );
                Ok(report)
            }
            Self::Planted(fault) => {
                ensure!(PlantedFault::CAN_BE_PLANTED, FAULTS_DISABLED_MESSAGE);
                let seeds: &[u64] = match fault {
                    PlantedFault::ShortWait
                    | PlantedFault::UnlistedEnd
                    | PlantedFault::ForgottenMember
                    | PlantedFault::ForgottenSetting => &LOCAL_SEEDS,
                    PlantedFault::UnnoticedOutage | PlantedFault::MissingPulse => &OUTAGE_SEEDS,
                    PlantedFault::StuckLeader => &[3_000_002],
                    PlantedFault::HastyReturn => &[3_000_021],
                    PlantedFault::UnnoticedStall => &[3_000_005],
                    PlantedFault::StaleLinks => &[3_000_007],
                    PlantedFault::ImpatientLink => &[3_000_009],
                    PlantedFault::UnfencedRollback => &[3_000_011],
                    PlantedFault::OutdatedVote => &[3_000_029],
                    PlantedFault::UnnoticedSlowDisk => &[3_000_030],
                    _ => &SEEDS,
                };

                let mut seeds = seeds.to_vec();
                if let Some(&(_, likely)) = LIKELY_SEEDS.iter().find(|(other, _)| *other == fault) {
                    seeds.retain(|seed| *seed != likely);
                    seeds.insert(0, likely);
                }

                for &seed in &seeds {
                    if let Err(error) = simulate(seed, Some(fault))? {
                        return Ok(format!("seed {seed}: {}", failure_reason(&error)));
                    }
                }
                bail!("the seeds {seeds:?} don't detect the fault")
            }
        }
    }
}

/// Extracts the cause of a failure from a seed's output.
fn failure_reason(output: &str) -> &str {
    let mut lines = output.lines().skip_while(|line| !line.starts_with("Error:"));
    let error = lines.next().unwrap_or("the process failed without an error message");
    lines.skip_while(|line| *line != "Caused by:").nth(1).unwrap_or(error).trim()
}

fn planted_fault_from_env() -> Result<Option<PlantedFault>> {
    let Ok(name) = std::env::var(FAULT_ENV) else { return Ok(None) };
    ensure!(PlantedFault::CAN_BE_PLANTED, FAULTS_DISABLED_MESSAGE);
    let fault = PlantedFault::ALL.iter().find(|fault| format!("{fault:?}") == name);
    Ok(Some(*fault.with_context(|| format!("unknown fault {name}"))?))
}

/// Simulates a seed in a child process. The inner result is the seed's report, or its whole output
/// if the seed failed.
fn simulate(seed: u64, fault: Option<PlantedFault>) -> Result<Result<String, String>> {
    let mut command = Command::new(std::env::current_exe()?);
    // Don't save linearizability histories. CI rechecks every saved history, and simulations would
    // produce too many.
    command.env(SEED_ENV, seed.to_string()).env_remove("JETON_LINEAR_HISTORIES");
    if let Some(fault) = fault {
        command.env(FAULT_ENV, format!("{fault:?}"));
    }

    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(match text.lines().last() {
        Some(report) if output.status.success() => Ok(report.to_owned()),
        _ => Err(text + &String::from_utf8_lossy(&output.stderr)),
    })
}

fn expect_pass(seed: u64) -> Result<String> {
    let report = simulate(seed, None)?;
    report.map_err(|error| anyhow!("seed {seed} fails: scripts/simulate {seed}\n{error}"))
}
