//! Tests that expensive requests can neither crash the cluster nor starve other callers.
//!
//! ```text
//!  seed ─▶ kinds ─▶ requests ─▶ 32 connections ─▶ three nodes ◀─ bystander: revocations, a lock
//!                                     └──────────────▶ report ◀───────┘
//! ```
//!
//! One tenant sends the most expensive legal requests, one kind or a mix in each phase, to nodes
//! under a memory cap. Another tenant, the bystander, logs users out meanwhile.
//! `scripts/soak/costly` runs this workload for 20 minutes. A short run, which is called a
//! *slice*, is among the nightly checks.

mod api;
mod bystander;
mod connection;
mod input_rng;
mod kinds;
mod nodes;
mod phase;
mod report;
mod request;
mod run;
mod scheduled;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use self::kinds::Kind;
use crate::world::binary;

/// The tenant that sends expensive requests.
const COSTLY: &str = "costly";
/// The tenant whose calls must stay unaffected.
const BYSTANDER: &str = "bystander";

/// The configuration of a run.
struct Options {
    seed: u64,
    binary: PathBuf,
    /// More flags for the nodes.
    flags: Vec<String>,
    /// The memory cap of each node.
    memory_bytes: u64,
    kinds: Vec<Kind>,
    /// The time after which the test starts no further phase of expensive requests. If it is zero,
    /// the test runs one phase for each kind of request.
    duration: Duration,
    /// The time for which each phase of the test repeats its requests. Zero selects the short
    /// version of the test, which stores little data, and sends only the largest and the smallest
    /// requests, once each.
    phase_duration: Duration,
    connections: usize,
    revocations_per_s: u32,
    /// The timeout for a node's response.
    response_timeout: Duration,
}

impl Options {
    /// Returns whether this is the short version of the test, which runs in the ordinary test
    /// suite, rather than the long soak test.
    fn is_short_run(&self) -> bool {
        self.phase_duration.is_zero()
    }
}

fn env_text(name: &str) -> String {
    std::env::var(format!("JETON_COSTLY_{name}")).unwrap_or_default()
}

fn env_number(name: &str, default: u64) -> Result<u64> {
    match &*env_text(name) {
        "" => Ok(default),
        value => value.parse().with_context(|| format!("{name} is {value}: give a whole number")),
    }
}

fn options_from_env() -> Result<Options> {
    Ok(Options {
        seed: env_number("SEED", 1)?,
        binary: match &*env_text("BINARY") {
            "" => binary()?,
            path => path.into(),
        },
        flags: env_text("FLAGS").split_whitespace().map(Into::into).collect(),
        memory_bytes: env_number("MEGABYTES", 1_000)? * 1_000_000,
        kinds: kinds::matching_prefixes(&env_text("KINDS"))?,
        duration: Duration::from_secs(env_number("SECONDS", 20 * 60)?),
        phase_duration: Duration::from_secs(env_number("PHASE_SECONDS", 4)?.max(1)),
        connections: env_number("CONNECTIONS", 32)?.max(1) as usize,
        revocations_per_s: 50,
        response_timeout: Duration::from_secs(20),
    })
}

#[tokio::test]
#[ignore = "takes 20 minutes and an optimized binary: run scripts/soak/costly"]
async fn soak() -> Result<()> {
    let options = options_from_env()?;
    let report = run::run(&options).await?;
    println!("{report}");

    let mut faults = [report.faults(), report.failed_locks()].concat();
    faults.extend(report.slow_revocations());
    ensure!(faults.is_empty(), "seed {}:\n{}", options.seed, faults.join("\n"));
    println!("No node exited, and the other tenant's revocations were fast enough.");
    Ok(())
}
