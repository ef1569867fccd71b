//! Checks the Cargo features: `cargo run` and `cargo test` must share one build, and no package may
//! enable the faults that are planted for the simulation.

use std::collections::BTreeSet;
use std::process::Command;

/// Returns the packages and features that a workspace build compiles, following the dependency
/// kinds in `edges`.
fn packages(edges: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--prefix", "none", "--format", "{p} {f}", "--edges", edges])
        .current_dir(super::root())
        .output()
        .expect("cargo tree runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let tree = String::from_utf8(output.stdout).expect("cargo tree prints text");
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_enable_no_extra_features_in_shared_dependencies() {
    let with_tests = packages("normal,dev,no-proc-macro");
    let without_tests = packages("normal,no-proc-macro");
    let compiled_twice: Vec<_> = without_tests.difference(&with_tests).collect();
    assert!(
        compiled_twice.is_empty(),
        "the tests select more features of these packages, so `cargo test` compiles them and all \
         their dependants again. Add the features to [dependencies] in tests/Cargo.toml: \
         {compiled_twice:#?}"
    );
}

#[test]
fn no_package_enables_the_deliberate_bugs_that_are_meant_for_the_simulation() {
    let packages = packages("normal,dev");
    let core = packages.iter().find(|package| package.starts_with("jeton-core "));
    assert!(!core.expect("the core is in the tree").contains("planted-faults"));
}
