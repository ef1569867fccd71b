//! Runs the demo at a small scale.

use super::{code, errors, jeton, parsed};

#[tokio::test]
async fn the_demo_proves_its_ledger_over_a_killed_leader() {
    let words = "demo --seconds 10 --users 60 --families 400 --callers 16 --seed 7 -o json";
    let output = jeton(words, "").await;
    let report = parsed(&output);
    assert_eq!((report["ok"].as_bool(), code(&output)), (Some(true), 0), "{}", errors(&output));
    assert!(report["leader_kills"].as_u64() >= Some(1));
    assert!(report["reused"].as_u64() >= Some(1));
    assert_eq!(report["lost"], 0);
    let advice = errors(&output).matches("cargo run --release -- demo").count();
    assert_eq!(advice, usize::from(cfg!(debug_assertions)), "an unoptimized build says so, once");
}
