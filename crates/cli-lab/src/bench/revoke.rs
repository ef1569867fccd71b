//! `jeton bench revoke`: revokes an address range under load, and verifies that the revocation
//! takes effect exactly at its position in the Raft log.
//!
//! After a warm-up, the benchmark measures three periods: before it revokes 10.0.0.0/8, from then
//! until the revocation's sweep ends, and afterwards. Finally it checks every family. The *sweep*
//! is the background scan that marks the matching families as revoked.
//!
//! Half of the families were last used from inside 10.0.0.0/8, and half from outside. Only a
//! family's address at the time of the revocation may matter:
//!
//! - Closed-loop callers rotate the outside families, and their throughput is measured. After the
//!   revocation, every fourth of these rotations comes from inside the range. The families must
//!   stay active.
//! - A few unmeasured callers rotate the inside families. After the revocation, they use addresses
//!   outside the range. The families must stay revoked.
//!
//! Every response is verified.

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
use super::nodes::{self, NodesArgs, STEP_TIMEOUT};
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::parallel;
use load::{Family, RunState, Sample};
use report::{Timeline, VerificationResults, output};

/// The address range whose families the benchmark revokes.
const REVOKED_RANGE: &str = "10.0.0.0/8";
/// The number of concurrent calls during the final verification of all families.
const CONCURRENCY: usize = 256;
/// The number of unmeasured callers that rotate families inside the revoked range.
const INSIDE_CALLERS: usize = 8;
/// Interval for polling the sweep's progress.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the whole sweep.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(1_800);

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
    /// The log position of the revocation, which also identifies it.
    revocation: Position,
    sweep: SweepProgress,
    /// Duration of the sweep, by the cluster's clock.
    sweep_duration: Duration,
    /// The families inside the revoked range, which must be revoked.
    families_in_range: Vec<Family>,
    /// The families outside the revoked range, which must stay active.
    families_outside_range: Vec<Family>,
}

/// Runs the benchmark.
pub async fn run(args: RevokeArgs, format: OutputFormat) -> Result<Exit> {
    if args.families / 2 < args.in_flight {
        let problem = "--families must be at least twice --in-flight: two for each caller";
        return Err(UsageError::error(problem));
    }

    let mut cluster = args.nodes.start().await?;
    let tenants = nodes::connect_tenants(&cluster, 1, |config| config.prefer_leader(true)).await?;
    let tenant = tenants[0].clone();
    let fill_result = fill::create_families(
        &tenants,
        args.families,
        parallel::BULK_CALLERS,
        None,
        family_with_address,
    )
    .await?;
    let (inside, outside) = split_by_ip_range(fill_result);

    let result = measure(&args, &tenant, inside, outside).await?;
    let findings = check_families(&tenant, &result).await?;
    let durability = args.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    format.print(&output(&result, &findings, durability)?)?;
    for error in &findings.errors {
        print_stderr(&format!("wrong: {error}"));
    }
    Ok(if findings.is_ok() { Exit::Ok } else { Exit::Refused })
}

/// Returns whether the family with this number starts inside the revoked range. Families with even
/// numbers do.
fn is_in_revoked_range(number: u32) -> bool {
    number.is_multiple_of(2)
}

fn family_with_address(number: u32) -> NewFamily {
    let ip = if is_in_revoked_range(number) {
        load::inside_ip(number)
    } else {
        load::outside_ip(number)
    };
    fill::default_family(number).ip(&ip)
}

/// Splits the families into those inside and those outside the revoked range.
fn split_by_ip_range(filled: fill::FillResult) -> (Vec<Family>, Vec<Family>) {
    let (inside, outside): (Vec<_>, Vec<_>) =
        filled.families.into_iter().partition(|family| is_in_revoked_range(family.number));
    let to_families = |created: Vec<fill::CreatedFamily>| {
        created.into_iter().map(|item| Family::new(item.issued)).collect()
    };
    (to_families(inside), to_families(outside))
}

/// Splits `families` round-robin into at most `callers` non-empty shares.
fn distribute(families: Vec<Family>, callers: usize) -> Vec<Vec<Family>> {
    let mut families_per_caller: Vec<Vec<Family>> = (0..callers).map(|_| Vec::new()).collect();
    for (index, family) in families.into_iter().enumerate() {
        families_per_caller[index % callers].push(family);
    }
    families_per_caller.retain(|share| !share.is_empty());
    families_per_caller
}

async fn measure(
    args: &RevokeArgs,
    tenant: &Tenant,
    families_in_range: Vec<Family>,
    families_outside_range: Vec<Family>,
) -> Result<RunResult> {
    let state = Arc::new(RunState::new());
    let spawn_outside_caller = |share| {
        tokio::spawn(load::rotate_outside_families(tenant.clone(), share, Arc::clone(&state)))
    };
    let outside_callers: Vec<_> = distribute(families_outside_range, args.in_flight as usize)
        .into_iter()
        .map(spawn_outside_caller)
        .collect();
    let spawn_inside_caller = |share| {
        tokio::spawn(load::rotate_inside_families(tenant.clone(), share, Arc::clone(&state)))
    };
    let inside_callers: Vec<_> = distribute(families_in_range, INSIDE_CALLERS)
        .into_iter()
        .map(spawn_inside_caller)
        .collect();

    sleep(Duration::from_secs(args.warmup)).await;
    let measurement_start = state.elapsed();
    sleep(Duration::from_secs(args.seconds)).await;

    let requested_at = state.elapsed();
    let criteria = Cut::of_whole_tenant().ip(REVOKED_RANGE).reason("bench");
    let revocation = tenant.revoke_matching(criteria, STEP_TIMEOUT).await?.revocation;
    let acknowledged_at = state.elapsed();
    state.set_revoked(revocation);
    print_stderr(&format!(
        "revoked at {revocation} in {:.1} ms",
        (acknowledged_at - requested_at).as_secs_f64() * 1_000.0
    ));

    let (sweep, sweep_duration) = wait_for_sweep(tenant, revocation).await?;
    let swept_at = state.elapsed();

    sleep(Duration::from_secs(args.seconds)).await;
    let end = state.elapsed();
    state.stop();

    let mut samples = Vec::new();
    let mut families_in_range = Vec::new();
    let mut families_outside_range = Vec::new();
    for caller in outside_callers {
        let caller_result = caller.await.context("a caller panicked")??;
        samples.extend(caller_result.samples);
        families_outside_range.extend(caller_result.families);
    }
    for inside_caller in inside_callers {
        families_in_range.extend(inside_caller.await.context("a caller panicked")??);
    }

    let timeline = Timeline { measurement_start, requested_at, acknowledged_at, swept_at, end };
    Ok(RunResult {
        timeline,
        samples,
        revocation,
        sweep,
        sweep_duration,
        families_in_range,
        families_outside_range,
    })
}

/// Waits until the sweep ends, and prints its progress.
async fn wait_for_sweep(
    tenant: &Tenant,
    revocation: Position,
) -> Result<(SweepProgress, Duration)> {
    let deadline = Instant::now() + SWEEP_TIMEOUT;
    let mut print_at = Instant::now();
    loop {
        let progress =
            tenant.revocation(revocation, Consistency::Linearizable, STEP_TIMEOUT).await?;
        let RevocationProgress { at: revoked_at, sweep, .. } = progress.value;
        let sweep = sweep.context("a revocation by address has no sweep")?;
        let SweepProgress { looked: rows_scanned, rows_estimate, families, .. } = sweep;

        if let Some(done_at) = sweep.done_at {
            print_stderr(&format!("swept: {families} families marked"));
            return Ok((sweep, Duration::from_millis(done_at.0.saturating_sub(revoked_at.0))));
        }

        ensure!(Instant::now() < deadline, "the sweep does not end: {sweep:?}");
        if Instant::now() >= print_at {
            print_at = Instant::now() + PROGRESS_INTERVAL;
            print_stderr(&format!(
                "sweeping: {rows_scanned} of about {rows_estimate} rows, {families} marked"
            ));
        }
        sleep(SWEEP_POLL_INTERVAL).await;
    }
}

/// Verifies the recorded responses, and the final state of every family.
async fn check_families(tenant: &Tenant, result: &RunResult) -> Result<VerificationResults> {
    let mut findings = VerificationResults::default();
    let swept_family_count = result.sweep.families;
    if swept_family_count != result.families_in_range.len() as u64 {
        let in_range_count = result.families_in_range.len();
        let error = format!(
            "the sweep has marked {swept_family_count} families, and {in_range_count} matched"
        );
        findings.record_error(error);
    }

    let checks = result
        .families_in_range
        .iter()
        .map(|family| load::verify_revoked(tenant, family, result.revocation));
    let mut checks = futures::stream::iter(checks).buffer_unordered(CONCURRENCY);
    while let Some(check_result) = checks.next().await {
        findings.record_inside(check_result?);
    }

    let checks =
        result.families_outside_range.iter().map(|family| load::verify_active(tenant, family));
    let mut checks = futures::stream::iter(checks).buffer_unordered(CONCURRENCY);
    while let Some(check_result) = checks.next().await {
        findings.record_outside(check_result?);
    }

    // Add 1 per family for the refused rotation that `verify_revoked` has just attempted.
    findings.refused = result.families_in_range.iter().map(|family| family.refused + 1).sum();
    findings.moved_in =
        result.families_outside_range.iter().filter(|family| family.moved_in).count() as u64;
    Ok(findings)
}
