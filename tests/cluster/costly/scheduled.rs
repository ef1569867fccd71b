//! Sends a few requests of each kind to real nodes, every night. The gate tests the budgets of
//! those requests in the core.

use super::*;

#[tokio::test]
#[ignore = "runs every night: scripts/verify long-rust-tests"]
async fn costly_requests_are_served_or_refused_without_crashing_a_node() -> Result<()> {
    let report = run::run(&Options {
        duration: Duration::ZERO,
        phase_duration: Duration::ZERO,
        connections: 3,
        revocations_per_s: 5,
        response_timeout: Duration::from_secs(60),
        ..options_from_env()?
    })
    .await?;

    println!("{report}");
    let faults = [report.faults(), report.ineffective_kinds()].concat();
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}
