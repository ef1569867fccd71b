//! Tests `jeton demo` by running it with a small workload.

use super::{exit_code, jeton, parse_json_output, stderr_text};

#[tokio::test]
async fn demo_loses_no_writes_when_leader_is_killed() {
    let args = "demo --seconds 10 --users 60 --families 400 --callers 16 --seed 7 -o json";
    let output = jeton(args, "").await;

    let report = parse_json_output(&output);
    assert_eq!(
        (report["ok"].as_bool(), exit_code(&output)),
        (Some(true), 0),
        "{}",
        stderr_text(&output)
    );
    assert!(report["leader_kills"].as_u64() >= Some(1));
    assert!(report["reused"].as_u64() >= Some(1));
    assert_eq!(report["lost"], 0);

    let advice_count = stderr_text(&output).matches("cargo run --release -- demo").count();
    assert_eq!(
        advice_count,
        usize::from(cfg!(debug_assertions)),
        "only a debug build warns, and once"
    );
}
