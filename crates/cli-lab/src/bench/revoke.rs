//! `jeton bench revoke`: revokes an address range under load, and verifies that the revocation
//! takes effect exactly at its position.
//!
//! ```text
//!   warm-up │ before │ RevokeWhere(10.0.0.0/8) … its sweep ends │ after │ all are checked
//! ```
//!
//! Half of the families were last seen inside 10.0.0.0/8, half outside. Closed-loop callers rotate
//! the outside families, and their throughput is measured. After the revocation, every fourth of
//! these rotations comes from inside the range, which must not revoke the family. A few probe
//! callers rotate the inside families, and move out of the range after the revocation, which must
//! not rescue the family. Every response is verified.

mod load;
mod report;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::StreamExt;
use jeton_client::{
    Consistency, Cut, NewFamily, Position, RevocationProgress, SweepProgress, Tenant,
};
use tokio::time::{Instant, sleep};

use super::fill;
use super::nodes::{self, NodesArgs, PATIENCE};
use jeton_cli_base::output::exit::{Exit, Usage};
use jeton_cli_base::output::{Format, say};
use jeton_cli_base::runtime::parallel;
use load::{Family, Sample, Stage};
use report::{Findings, Timeline, printout};

/// The revoked addresses.
const RANGE: &str = "10.0.0.0/8";
/// Concurrent calls while families are checked.
const CONCURRENCY: usize = 256;
/// The number of unmeasured callers that rotate families inside the revoked range.
const PROBES: usize = 8;
/// Interval for polling the sweep's progress.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Interval between progress messages.
const PRINT_EVERY: Duration = Duration::from_secs(1);
/// Timeout for the whole sweep.
const SWEEP_PATIENCE: Duration = Duration::from_secs(1_800);

/// The arguments of `jeton bench revoke`.
#[derive(Debug, Clone, Args)]
pub struct RevokeArgs {
    /// The nodes.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Number of families. Half of them are revoked.
    #[arg(long, value_name = "COUNT", default_value_t = 200_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=100_000_000))]
    pub families: u32,
    /// Number of callers, each of which waits for one answer at a time.
    #[arg(long, value_name = "COUNT", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: u32,
    /// How long to measure before the revocation, and again after its sweep, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
    /// How long the load runs before the measurement, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    pub warmup: u64,
}

/// The results of the run.
struct RunResult {
    timeline: Timeline,
    samples: Vec<Sample>,
    revocation: Position,
    sweep: SweepProgress,
    /// Duration of the sweep, by the cluster's clock.
    swept_in: Duration,
    inside: Vec<Family>,
    outside: Vec<Family>,
}

/// Runs the benchmark.
pub async fn run(args: RevokeArgs, format: Format) -> Result<Exit> {
    if args.families / 2 < args.in_flight {
        let problem = "--families must be at least twice --in-flight: two for each";
        return Err(Usage::error(problem));
    }
    let mut cluster = args.nodes.start().await?;
    let tenants = nodes::tenants(&cluster, 1, |config| config.prefer_leader(true)).await?;
    let tenant = tenants[0].clone();
    let filled = fill::fill(&tenants, args.families, parallel::MANY, None, family).await?;
    let (inside, outside) = split(filled);
    let result = measure(&args, &tenant, inside, outside).await?;
    let findings = check_families(&tenant, &result).await?;
    let durability = args.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    format.print(&printout(&result, &findings, durability)?)?;
    for wrong in &findings.wrong {
        say(&format!("wrong: {wrong}"));
    }
    Ok(if findings.is_right() { Exit::Ok } else { Exit::Refused })
}

/// Returns whether a family's address is in the revoked range, as every second one is.
fn is_inside(number: u32) -> bool {
    number.is_multiple_of(2)
}

fn family(number: u32) -> NewFamily {
    let ip = if is_inside(number) { load::inside(number) } else { load::outside(number) };
    fill::plain(number).ip(&ip)
}

/// Splits the families into those inside and those outside the revoked range.
fn split(filled: fill::FillResult) -> (Vec<Family>, Vec<Family>) {
    let (inside, outside): (Vec<_>, Vec<_>) =
        filled.families.into_iter().partition(|family| is_inside(family.number));
    let of = |made: Vec<fill::CreatedFamily>| {
        made.into_iter().map(|it| Family::new(it.issued)).collect()
    };
    (of(inside), of(outside))
}

/// Distributes families among this many callers.
fn distribute(families: Vec<Family>, callers: usize) -> Vec<Vec<Family>> {
    let mut shares: Vec<Vec<Family>> = (0..callers).map(|_| Vec::new()).collect();
    for (place, family) in families.into_iter().enumerate() {
        shares[place % callers].push(family);
    }
    shares.retain(|share| !share.is_empty());
    shares
}

async fn measure(
    args: &RevokeArgs,
    tenant: &Tenant,
    inside: Vec<Family>,
    outside: Vec<Family>,
) -> Result<RunResult> {
    let stage = Arc::new(Stage::new());
    let start = |share| tokio::spawn(load::rotate(tenant.clone(), share, Arc::clone(&stage)));
    let callers: Vec<_> =
        distribute(outside, args.in_flight as usize).into_iter().map(start).collect();
    let probe = |share| tokio::spawn(load::probe(tenant.clone(), share, Arc::clone(&stage)));
    let probes: Vec<_> = distribute(inside, PROBES).into_iter().map(probe).collect();

    sleep(Duration::from_secs(args.warmup)).await;
    let clock = stage.now();
    sleep(Duration::from_secs(args.seconds)).await;
    let asked = stage.now();
    let cut = Cut::of_whole_tenant().ip(RANGE).reason("bench");
    let revocation = tenant.revoke_matching(cut, PATIENCE).await?.revocation;
    let answered = stage.now();
    stage.revoked(revocation);
    say(&format!(
        "revoked at {revocation} in {:.1} ms",
        (answered - asked).as_secs_f64() * 1_000.0
    ));
    let (sweep, swept_in) = until_swept(tenant, revocation).await?;
    let swept = stage.now();
    sleep(Duration::from_secs(args.seconds)).await;
    let end = stage.now();
    stage.end();

    let mut samples = Vec::new();
    let mut inside = Vec::new();
    let mut outside = Vec::new();
    for caller in callers {
        let share = caller.await.context("a caller panicked")??;
        samples.extend(share.samples);
        outside.extend(share.families);
    }
    for probe in probes {
        inside.extend(probe.await.context("a caller panicked")??);
    }
    let timeline = Timeline { clock, asked, answered, swept, end };
    Ok(RunResult { timeline, samples, revocation, sweep, swept_in, inside, outside })
}

/// Waits until the sweep ends, and prints its progress.
async fn until_swept(tenant: &Tenant, revocation: Position) -> Result<(SweepProgress, Duration)> {
    let deadline = Instant::now() + SWEEP_PATIENCE;
    let mut print_at = Instant::now();
    loop {
        let seen = tenant.revocation(revocation, Consistency::Linearizable, PATIENCE).await?;
        let RevocationProgress { at, sweep, .. } = seen.value;
        let sweep = sweep.context("a revocation by address has no sweep")?;
        let SweepProgress { looked, rows_estimate, families, .. } = sweep;
        if let Some(done_at) = sweep.done_at {
            say(&format!("swept: {families} families marked"));
            return Ok((sweep, Duration::from_millis(done_at.0.saturating_sub(at.0))));
        }
        ensure!(Instant::now() < deadline, "the sweep does not end: {sweep:?}");
        if Instant::now() >= print_at {
            print_at = Instant::now() + PRINT_EVERY;
            say(&format!("sweeping: {looked} of about {rows_estimate} rows, {families} marked"));
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Verifies the recorded responses, and the final state of every family.
async fn check_families(tenant: &Tenant, result: &RunResult) -> Result<Findings> {
    let mut findings = Findings::default();
    let marked = result.sweep.families;
    if marked != result.inside.len() as u64 {
        let inside = result.inside.len();
        let error = format!("the sweep has marked {marked} families, and {inside} matched");
        findings.record_error(error);
    }
    let asked = result.inside.iter().map(|family| load::saved(tenant, family, result.revocation));
    let mut asked = futures::stream::iter(asked).buffer_unordered(CONCURRENCY);
    while let Some(saved) = asked.next().await {
        findings.saved(saved?);
    }
    let asked = result.outside.iter().map(|family| load::killed(tenant, family));
    let mut asked = futures::stream::iter(asked).buffer_unordered(CONCURRENCY);
    while let Some(killed) = asked.next().await {
        findings.killed(killed?);
    }
    findings.refused = result.inside.iter().map(|family| family.refused + 1).sum();
    findings.moved_in = result.outside.iter().filter(|family| family.moved_in).count() as u64;
    Ok(findings)
}
