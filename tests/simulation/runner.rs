//! Runs simulations in child processes, and reads their outcomes.
//!
//! Each seed needs its own process, because `mad_turmoil` replaces the system's random generator
//! for the whole process. That makes the order of hash maps and of `select!` deterministic, too.

mod planted;
pub mod rates;
pub mod suite;

use std::fmt;
use std::num::NonZero;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use jeton_core::planted::PlantedFault;
use jeton_harness::invariant::{Invariant, Violation};
use parking_lot::Mutex;

use crate::seed;

/// The environment variables that select the [`Run`] of a process.
const SEED_ENV: &str = "JETON_SIMULATION_SEED";
const SCRIPT_ENV: &str = "JETON_SIMULATION_SCRIPT";
const FAULT_ENV: &str = "JETON_SIMULATION_FAULT";
/// The last line of a run that has refuted an invariant begins with this text.
const BROKEN_PREFIX: &str = "broken invariant: ";

/// Everything that determines one simulation.
#[derive(Debug, Clone)]
pub struct Run {
    pub seed: u64,
    /// The name of a script. Without one, the seed draws a plan.
    pub script: Option<String>,
    pub fault: Option<PlantedFault>,
}

/// How a child process has ended.
struct Outcome {
    has_passed: bool,
    /// The report of a run that has passed, or the name of the invariant that it has refuted.
    last_line: String,
    output: String,
}

impl Run {
    /// Returns the run that the environment selects for this process, if any.
    pub fn from_env() -> Result<Option<Self>> {
        let Ok(seed) = std::env::var(SEED_ENV) else { return Ok(None) };
        ensure!(std::env::args().len() == 1, "{SEED_ENV} replaces the tests: unset it to run them");
        let fault = std::env::var(FAULT_ENV).ok().map(|name| planted::find(&name)).transpose()?;
        let script = std::env::var(SCRIPT_ENV).ok();
        Ok(Some(Self { seed: seed.parse().context(SEED_ENV)?, script, fault }))
    }

    /// Simulates in this process, and prints the outcome.
    pub fn simulate_here(self) -> Result<()> {
        let result = seed::run(self);
        match &result {
            Ok(report) => println!("{report}"),
            Err(error) => {
                if let Some(violation) = error.downcast_ref::<Violation>() {
                    println!("{BROKEN_PREFIX}{:?}", violation.invariant);
                }
            }
        }
        result.map(drop)
    }

    fn simulate_in_child(&self) -> Result<Outcome> {
        ensure!(self.fault.is_none() || PlantedFault::CAN_BE_PLANTED, planted::DISABLED_MESSAGE);
        let mut command = Command::new(std::env::current_exe()?);
        // Don't save linearizability histories. CI rechecks every saved history, and simulations
        // would produce too many.
        for name in [SCRIPT_ENV, FAULT_ENV, "JETON_LINEAR_HISTORIES"] {
            command.env_remove(name);
        }
        command.env(SEED_ENV, self.seed.to_string());
        command.envs(self.script.iter().map(|script| (SCRIPT_ENV, script)));
        command.envs(self.fault.map(|fault| (FAULT_ENV, format!("{fault:?}"))));

        let output = command.output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(Outcome {
            has_passed: output.status.success(),
            last_line: text.lines().last().unwrap_or_default().to_owned(),
            output: text.into_owned() + &String::from_utf8_lossy(&output.stderr),
        })
    }

    /// Simulates in a child process, and returns the report. Fails unless the run passes.
    fn expect_pass(&self) -> Result<String> {
        let outcome = self.simulate_in_child()?;
        if !outcome.has_passed {
            bail!("this fails: {self}\n{}", outcome.output);
        }
        Ok(outcome.last_line)
    }
}

/// Displays the command that replays the run.
impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("scripts/simulate")?;
        self.script.iter().try_for_each(|script| write!(f, " --script {script}"))?;
        self.fault.iter().try_for_each(|fault| write!(f, " --fault {fault:?}"))?;
        write!(f, " {}", self.seed)
    }
}

impl Outcome {
    fn has_broken(&self, invariant: Invariant) -> bool {
        self.last_line == format!("{BROKEN_PREFIX}{invariant:?}")
    }
}

/// Calls `job` for each of `inputs`, on one thread per CPU. Returns the results in that order.
fn map_in_parallel<T: Sync, R: Send>(inputs: &[T], job: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let queue = Mutex::new(inputs.iter().enumerate());
    let results = Mutex::new(Vec::new());
    let worker = || {
        loop {
            let Some((index, input)) = queue.lock().next() else { return };
            let result = job(input);
            results.lock().push((index, result));
        }
    };
    std::thread::scope(|threads| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            threads.spawn(worker);
        }
    });

    let mut results = results.into_inner();
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
