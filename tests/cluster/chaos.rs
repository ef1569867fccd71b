//! Runs `jeton chaos` for a few seconds with all workloads and some faults, and checks that it
//! leaves no files behind.
//!
//! For a soak test, run the command itself for longer. It saves its histories in the directory
//! `JETON_LINEAR_HISTORIES`, where `scripts/judge-histories` can check them independently.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::world::binary;

/// Each of these faults is injected once, if this machine supports it.
const FAULTS: [&str; 3] = ["kill", "partition", "power"];

#[tokio::test]
async fn guarantees_hold_under_kills_partitions_and_power_cuts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let faults = FAULTS.join(",");
    let args = format!("chaos --seconds 1 --callers 8 --seed 7 --faults {faults} -o json");
    let mut command = Command::new(binary()?);
    command.args(args.split(' ')).env("TMPDIR", folder.path()).kill_on_drop(true);

    let output = command.output().await?;
    let messages = String::from_utf8_lossy(&output.stderr);
    println!("{messages}{}", String::from_utf8_lossy(&output.stdout));

    let report: Value = serde_json::from_slice(&output.stdout).context("no JSON report")?;
    ensure!(output.status.success() && report["ok"] == true, "a guarantee was violated");
    ensure!(report["operations"].as_u64() > Some(500), "too few operations ran");
    ensure!(report["objects"].as_u64() > Some(5), "too few histories were checked");

    for fault in FAULTS {
        let was_injected = report["faults"][fault]["times"].as_u64() > Some(0);
        ensure!(was_injected || report["left_out"][fault].is_string(), "{fault} never happened");
    }

    ensure!(std::fs::read_dir(folder.path())?.next().is_none(), "files are left behind");
    Ok(())
}
