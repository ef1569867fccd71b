//! Simulates whole clusters: the real server and the real client, on a network, disks and clocks
//! that exist only in memory. All that happens follows from one seed, so that each failure can be
//! replayed.
//!
//! ```text
//!  runner      the tests, and the planted faults' rates    work.rs      background job scheduling
//!  seed.rs     sets up, runs and reports a single seed     network.rs   connections
//!  plan        the seed's features and steps, or a script  node.rs      a server and its machine
//!  callers     what clients and operators do               world.rs     time, choices, trace
//!  faults.rs   faults that last seconds                    links.rs     slow and lossy links
//!  partial_failures  faults that last minutes              regions.rs   distances between nodes
//!  invariants  what must hold
//! ```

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
mod plan;
mod regions;
mod runner;
mod seed;
mod work;
mod world;

use anyhow::Result;

use runner::{Run, rates, suite};

fn main() -> Result<()> {
    if let Some(run) = Run::from_env()? {
        return run.simulate_here();
    }
    match std::env::var(rates::SEEDS_ENV) {
        Ok(seeds) => rates::measure(&seeds),
        Err(_) => suite::run(),
    }
}
