//! Measures how often seeds find each planted fault, with the plans that they draw themselves and
//! with the fault's script.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use jeton_core::planted::PlantedFault;
use jeton_harness::invariant::Invariant;

use super::{Run, map_in_parallel, planted};

/// The environment variable that selects this measurement, and its seeds as `FIRST..LAST`.
pub const SEEDS_ENV: &str = "JETON_SIMULATION_RATES";

/// How many runs have found a fault.
struct Finds {
    /// The runs that have broken the fault's invariant.
    by_invariant: usize,
    /// The runs that have failed in another way first.
    otherwise: usize,
}

/// Prints a table in Markdown. Fails if a seed fails without a fault, or if a script finds its
/// fault with less than a quarter of the seeds. That leaves a margin for chance below the required
/// half.
pub fn measure(seeds: &str) -> Result<()> {
    let (first, last) = seeds.split_once("..").context("give the seeds as FIRST..LAST")?;
    let seeds: Vec<u64> = (first.parse()?..=last.parse()?).collect();
    ensure!(!seeds.is_empty(), "the first seed must not exceed the last");

    // Without a fault, the seeds must pass with their own plans, and with each fault's script.
    let scripts = PlantedFault::ALL.iter().map(|fault| Some(planted::expectation(*fault).1));
    for script in scripts.chain([None]).collect::<BTreeSet<_>>() {
        let run = |&seed: &u64| Run { seed, script: script.map(str::to_owned), fault: None };
        let reports = map_in_parallel(&seeds, |seed| run(seed).expect_pass());
        reports.into_iter().collect::<Result<Vec<_>>>()?;
    }

    println!("| planted fault | invariant | breaks it | fails otherwise | script | breaks it |");
    println!("|---|---|---|---|---|---|");
    let mut weak_scripts = Vec::new();
    for &fault in PlantedFault::ALL {
        let (invariant, script) = planted::expectation(fault);
        let Finds { by_invariant, otherwise } = count_finds(&seeds, None, fault, invariant)?;
        let scripted = count_finds(&seeds, Some(script), fault, invariant)?.by_invariant;
        let drawn_columns = format!("`{invariant:?}` | {by_invariant} | {otherwise}");
        println!("| `{fault:?}` | {drawn_columns} | `{script}` | {scripted} |");
        if scripted * 4 < seeds.len() {
            weak_scripts.push(fault);
        }
    }
    ensure!(weak_scripts.is_empty(), "improve the scripts of {weak_scripts:?}");
    Ok(())
}

fn count_finds(
    seeds: &[u64],
    script: Option<&str>,
    fault: PlantedFault,
    invariant: Invariant,
) -> Result<Finds> {
    let run = |&seed: &u64| Run { seed, script: script.map(str::to_owned), fault: Some(fault) };
    let outcomes = map_in_parallel(seeds, |seed| run(seed).simulate_in_child());
    let outcomes = outcomes.into_iter().collect::<Result<Vec<_>>>()?;
    let failures = outcomes.iter().filter(|outcome| !outcome.has_passed).count();
    let by_invariant = outcomes.iter().filter(|outcome| outcome.has_broken(invariant)).count();
    Ok(Finds { by_invariant, otherwise: failures - by_invariant })
}
