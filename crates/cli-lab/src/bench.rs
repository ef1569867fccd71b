//! `jeton bench`: benchmarks local node processes and their client, or an existing cluster.

mod check;
mod cluster;
mod create;
mod fill;
mod flood;
mod footprint;
mod load;
mod local_checks;
mod meter;
mod nodes;
mod operations;
mod order;
mod plot;
mod probe;
mod regions;
mod report;
mod revoke;
mod sizes;
mod status_list;

use clap::{Args, Subcommand};

use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::CommandFuture;
use jeton_cli_base::runtime::interrupt::unless_interrupted;
use operations::{FamiliesArgs, LoadArgs, consume, lock, mixed, read, rotate, validate};

const AFTER_HELP: &str = "\
Nodes and callers share this machine: compare ratios of runs in turn, not absolute figures.
SIGINT, SIGTERM and SIGHUP also stop the nodes, and delete their temporary data.";

/// The arguments of `jeton bench`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct BenchArgs {
    /// What to measure.
    #[command(subcommand)]
    pub command: BenchCommand,
}

/// What to measure.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure rotations of refresh tokens. Each caller waits for its answer, then rotates the next
    /// family.
    Rotate(FamiliesArgs),
    /// Measure linearizable checks of current refresh tokens.
    Validate(FamiliesArgs),
    /// Measure linearizable reads of families.
    Read(FamiliesArgs),
    /// Measure how fast one-time records, such as codes, are consumed. The records are created in
    /// advance.
    Consume(LoadArgs),
    /// Measure how fast locks are acquired and released: two commands each.
    Lock(lock::LockArgs),
    /// Measure a typical mix: 80 % rotations, 10 % new families, 5 % validations, 4 % codes, 1 %
    /// revocations.
    Mixed(FamiliesArgs),
    /// Measure a running cluster of your own at a steady rate: latency, CPU time and syncs.
    Cluster(cluster::ClusterArgs),
    /// Measure how fast families are created in a closed loop, and whether it slows down as their
    /// number grows.
    Create(create::CreateArgs),
    /// Compare clusters with more and more families: speed, memory, disk, and how long a killed or
    /// new node takes until it serves.
    Sizes(sizes::SizesArgs),
    /// Revoke the half of the families that were last used from 10.0.0.0/8, while rotations go on.
    /// Measures the rotations before, during and after the background sweep, and verifies each
    /// response.
    Revoke(revoke::RevokeArgs),
    /// Measure how much longer rotations take while another caller sends as many requests as it
    /// can.
    Flood(flood::FloodArgs),
    /// Measure what each kind of call costs in each region, with round trips of your choice
    /// between the nodes.
    Regions(regions::RegionsArgs),
    /// Compare checks, logins and logouts at each node with and without local checks.
    LocalChecks(local_checks::LocalChecksArgs),
    /// Measure checks of access tokens in a resource server's local view of revocations, compared
    /// with a plain hash map.
    Check(check::CheckArgs),
    /// Measure how soon a status list of access tokens contains a revocation, and compare each bit
    /// with the answer of `CheckAccess`.
    StatusList(status_list::StatusListArgs),
}

/// Runs the benchmark.
pub fn run(args: BenchArgs, format: OutputFormat) -> CommandFuture<'static> {
    if cfg!(debug_assertions) && format == OutputFormat::Table {
        print_stderr("warning: this build is not optimized; measure with cargo build --release");
    }
    Box::pin(unless_interrupted(async move {
        match args.command {
            BenchCommand::Rotate(args) => rotate::run(args, format).await,
            BenchCommand::Validate(args) => validate::run(args, format).await,
            BenchCommand::Read(args) => read::run(args, format).await,
            BenchCommand::Consume(args) => consume::run(args, format).await,
            BenchCommand::Lock(args) => lock::run(args, format).await,
            BenchCommand::Mixed(args) => mixed::run(args, format).await,
            BenchCommand::Cluster(args) => cluster::run(args, format).await,
            BenchCommand::Create(create) => create::run(create, format).await,
            BenchCommand::Sizes(sizes) => sizes::run(sizes, format).await,
            BenchCommand::Revoke(revoke) => revoke::run(revoke, format).await,
            BenchCommand::Flood(flood) => flood::run(flood, format).await,
            BenchCommand::Regions(regions) => regions::run(regions, format).await,
            BenchCommand::LocalChecks(checks) => local_checks::run(checks, format).await,
            BenchCommand::Check(check) => check::run(check, format).await,
            BenchCommand::StatusList(list) => status_list::run(list, format).await,
        }
    }))
}
