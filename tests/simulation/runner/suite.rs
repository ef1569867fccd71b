//! The simulation's tests, listed and filtered as in Rust's standard test harness.
//!
//! No test depends on a lucky seed. A script must pass with any seed, and the test of a planted
//! fault tries seeds until one of them finds it.

use std::fmt;

use anyhow::{Result, ensure};
use jeton_core::planted::PlantedFault;

use super::{Run, map_in_parallel, planted};
use crate::plan::scripts;

/// The scripts of every test run. The others run in the scheduled checks, unless a quick fault
/// needs them.
const QUICK_SCRIPTS: &[&str] = &[
    "all-features",
    "random-faults",
    "delayed-requests",
    "latency",
    "durability-in-regions",
    "visibility-in-regions",
    "foreign-cluster-in-regions",
    "clock-steps",
    "failed-rotations",
    "lost-tail",
];
/// The script that runs twice, to check that a seed determines everything.
const REPEATED_SCRIPT: &str = "random-faults-in-regions";
/// The faults that every test run plants: one for each group of invariants.
const QUICK_FAULTS: &[PlantedFault] = &[
    PlantedFault::LostSync,
    PlantedFault::UnconfirmedRead,
    PlantedFault::BlindPut,
    PlantedFault::ForgottenSetting,
    PlantedFault::UnnoticedOutage,
    PlantedFault::StuckLeader,
];

enum Test {
    /// The script must pass.
    Script(String),
    /// Two runs of one seed must produce the same report.
    Repetition,
    /// The fault must break its invariant.
    Planted(PlantedFault),
}

/// Runs the tests that the arguments of `cargo test` or nextest select.
pub fn run() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let has_flag = |arg: &str| args.iter().any(|given| given == arg);
    let mut tests = select_tests(&args);
    tests.retain(|test| test.is_scheduled() || !has_flag("--ignored"));
    if has_flag("--list") {
        tests.iter().for_each(|test| println!("{test}: test"));
        return Ok(());
    }

    if !has_flag("--ignored") && !has_flag("--include-ignored") {
        for test in tests.extract_if(.., |test| test.is_scheduled()) {
            println!("{test}: ignored: it takes long, and runs with --ignored");
        }
    }

    let passed = map_in_parallel(&tests, |test| {
        let result = test.run();
        match &result {
            Ok(summary) => println!("{test}: ok: {summary}"),
            Err(error) => println!("{test}: FAILED: {error:#}"),
        }
        result.is_ok()
    });
    let failed_count = passed.iter().filter(|has_passed| !**has_passed).count();
    println!("{} passed; {failed_count} failed", passed.len() - failed_count);
    ensure!(failed_count == 0, "some tests failed");
    Ok(())
}

/// Returns the tests whose names match the filters in `args`.
fn select_tests(args: &[String]) -> Vec<Test> {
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

    let is_exact = args.iter().any(|arg| arg == "--exact");
    let is_selected = |test: &Test| {
        let name = test.to_string();
        let is_match =
            |part: &&String| if is_exact { name == **part } else { name.contains(*part) };
        (names.is_empty() || names.iter().any(is_match)) && !skip_filters.iter().any(is_match)
    };

    let scripts = scripts::names().map(Test::Script);
    let faults = PlantedFault::ALL.iter().copied().map(Test::Planted);
    scripts.chain([Test::Repetition]).chain(faults).filter(is_selected).collect()
}

impl Test {
    /// Returns whether the test runs only in the scheduled checks. An ordinary test run reports it
    /// as ignored.
    fn is_scheduled(&self) -> bool {
        match self {
            Self::Script(name) => !QUICK_SCRIPTS.contains(&name.as_str()),
            Self::Repetition => false,
            Self::Planted(fault) => !QUICK_FAULTS.contains(fault),
        }
    }

    /// Runs the test, and returns a one-line summary.
    fn run(&self) -> Result<String> {
        let run = |script: &str| Run { seed: 0, script: Some(script.to_owned()), fault: None };
        match self {
            Self::Script(name) => run(name).expect_pass(),
            Self::Repetition => {
                let report = run(REPEATED_SCRIPT).expect_pass()?;
                let second_report = run(REPEATED_SCRIPT).expect_pass()?;
                ensure!(report == second_report, "two runs differ:\n{report}\n{second_report}");
                Ok(report)
            }
            Self::Planted(fault) => planted::check(*fault),
        }
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_scheduled() {
            f.write_str("scheduled::")?;
        }
        match self {
            Self::Script(name) => write!(f, "script::{name}"),
            Self::Repetition => f.write_str("one_seed_leaves_the_same_trace_twice"),
            Self::Planted(fault) => {
                write!(f, "planted::{fault:?}_breaks_{:?}", planted::expectation(*fault).0)
            }
        }
    }
}
