//! `jeton bench`: measures a cluster of real processes, and its client, on this machine, or a
//! running cluster.

mod check;
mod clock;
mod cluster;
mod create;
mod fill;
mod flood;
mod footprint;
mod load;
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

use crate::output::Format;
use crate::output::exit::Exit;
use crate::runtime::interrupt::unless_interrupted;
use operations::{FamiliesArgs, LoadArgs, consume, lock, mixed, read, rotate, validate};

const EXAMPLES: &str = "\
Examples:
  jeton bench rotate
  jeton bench rotate --nodes 3 --in-flight 256 --families 10000 --seconds 10 -o json
  jeton bench rotate --in-flight 1                latency of one rotation at a time
  jeton bench mixed --in-flight 1,8,64,256 --plot mixed.svg
                                                  latency against throughput
  jeton bench mixed --rate 5000 -o json           at a steady rate: pauses show in full
  jeton bench cluster --rate 100,500 --endpoint node1:7401
                                                  what your own cluster needs
  jeton bench create --families 1000000           whether creations slow down with their number
  jeton bench sizes --families 10000,100000,1000000 --plot sizes.svg
  jeton bench revoke -o json                      revoke 100,000 families under this load
  jeton bench flood --set 'limits=[{identity=\"*\",in_flight=64}]'
                                                  how long others wait while one caller floods
  jeton bench regions --round-trips 65,80,140     what a call costs in each of three regions
  jeton bench check -o json                       checks in a resource server's memory
  jeton bench status-list                         how soon a list shows a revocation

Nodes and callers share this machine: compare ratios of runs in turn, not absolute figures.
SIGINT, SIGTERM and SIGHUP also stop the nodes, and delete their temporary data.";

/// The arguments of `jeton bench`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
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
    /// Measure how fast one-time records, such as codes, are consumed. They are created before.
    Consume(LoadArgs),
    /// Measure how fast locks are acquired and released: two commands each.
    Lock(lock::LockArgs),
    /// Measure a typical mix: 80 % rotations, 10 % new families, 5 % validations, 4 % codes, 1 %
    /// revocations.
    Mixed(FamiliesArgs),
    /// Measure a running cluster of your own at a steady rate: latency, CPU time and syncs.
    Cluster(cluster::ClusterArgs),
    /// Measure how fast families are created in a closed loop, and whether it gets slower with
    /// their number.
    Create(create::CreateArgs),
    /// Compare clusters with more and more families: speed, memory, disk, and how long a killed or
    /// new node takes until it serves.
    Sizes(sizes::SizesArgs),
    /// Revoke half of all families by their address 10.0.0.0/8 while rotations go on. Measures the
    /// rotations before, during and after the sweep, and checks each answer.
    Revoke(revoke::RevokeArgs),
    /// Measure how much longer rotations take while another caller sends as many requests as it
    /// can.
    Flood(flood::FloodArgs),
    /// Measure what each kind of call costs in each region, with round trips of your choice
    /// between the nodes.
    Regions(regions::RegionsArgs),
    /// Measure checks of access tokens in a resource server's local view of revocations, compared
    /// with a plain hash map.
    Check(check::CheckArgs),
    /// Measure how soon a status list of access tokens contains a revocation, and compare each bit
    /// with the answer of `CheckAccess`.
    StatusList(status_list::StatusListArgs),
}

/// Runs the benchmark.
pub async fn run(args: BenchArgs, format: Format) -> anyhow::Result<Exit> {
    unless_interrupted(async {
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
            BenchCommand::Check(check) => check::run(check, format).await,
            BenchCommand::StatusList(list) => status_list::run(list, format).await,
        }
    })
    .await
}
