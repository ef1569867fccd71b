//! `jeton bench create`: creates the requested number of token families. Each caller sends its next
//! request as soon as it has a response.
//!
//! Reports the throughput separately for the first and the last tenth of the families, to show
//! whether creation slows down as the store grows.

use anyhow::Result;
use clap::Args;

use super::fill;
use super::footprint::Footprint;
use super::load::Measurement;
use super::meter::UsageMeter;
use super::nodes::{self, NodesArgs};
use super::operations::rotate::{self, Family};
use super::report::{LoadSummary, rounded_ratio};
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::Exit;

/// The arguments of `jeton bench create`.
#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    /// The nodes.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Number of callers, each of which waits for one answer at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: u32,
    /// Number of families to create.
    #[arg(long, value_name = "COUNT", default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub families: u32,
    /// Number of connections that the callers share.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub connections: u32,
}

/// Runs the benchmark.
pub async fn run(args: CreateArgs, format: OutputFormat) -> Result<Exit> {
    let mut cluster = args.nodes.start().await?;
    let tenants =
        nodes::connect_tenants(&cluster, args.connections, |config| config.prefer_leader(true))
            .await?;

    let mut footprint = Footprint::empty(&cluster);
    let meter = UsageMeter::start(&cluster).await?;
    let fill_result =
        fill::create_families(&tenants, args.families, args.in_flight, None, fill::default_family)
            .await?;
    let usage = meter.stop(&cluster).await?;
    footprint.record_filled(&cluster);

    let (first_tenth_rate, last_tenth_rate) = fill_result.first_and_last_tenth_per_s();
    let measurement = Measurement { latencies: fill_result.latencies()?, usage };
    // Nothing was rotated, so this checks that every family exists and is active.
    rotate::verify_generations(&tenants, Family::from_fill(fill_result), None).await?;
    footprint.record_end(&cluster, args.families as usize)?;
    let durability = args.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    let output = LoadSummary::new(&measurement)
        .output("creations")
        .json("first_tenth_per_s", first_tenth_rate)
        .row("the first tenth", format!("{first_tenth_rate:.0}/s"))
        .json("last_tenth_per_s", last_tenth_rate)
        .row("the last tenth", format!("{last_tenth_rate:.0}/s"))
        .json("last_per_first", rounded_ratio(last_tenth_rate, first_tenth_rate))
        .json("durability", &*durability)
        .json("families", measurement.latencies.len())
        .and(footprint.output())
        .row("durability", durability);
    format.print(&output)?;
    Ok(Exit::Ok)
}
