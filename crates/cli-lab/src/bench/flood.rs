//! `jeton bench flood`: measures latency while another caller floods the cluster with requests.
//!
//! ```text
//!   alone │ beside the flood │ alone │ beside the flood │ …
//! ```
//!
//! The callers rotate families at a steady rate, from 127.0.0.1. The flood comes from 127.0.0.2, so
//! that nodes treat it as another caller, and has a thread of its own. It keeps the configured
//! number of operations in flight, and retries refused operations without backoff.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::Args;
use futures::channel::mpsc;
use futures::{SinkExt as _, future};
use hdrhistogram::Histogram;
use jeton_harness::cluster::Cluster;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::pb::v1::pipeline_service_client::PipelineServiceClient;
use tokio::time::Instant;
use tonic::codegen::Bytes;
use tonic::transport::Endpoint;

use super::nodes::{self, NodesArgs, TENANT};
use super::operations::Caller;
use super::operations::rotate::{self, Family};
use super::report::{as_f64, per};
use super::{fill, load};
use jeton_cli_base::output::exit::{Exit, Usage};
use jeton_cli_base::output::numbers::latency;
use jeton_cli_base::output::{Format, Printout};

/// The address that the flood comes from.
const FROM: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
/// Operations in one message of the flood.
const MESSAGE: usize = 64;
/// Length of the values that the flood writes.
const VALUE: usize = 100;
/// Lifetime of the records that the flood writes.
const LIFETIME_MS: u64 = 10_000;

/// The arguments of `jeton bench flood`.
#[derive(Debug, Clone, Args)]
pub struct FloodArgs {
    /// The nodes.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Rotations per second of the measured callers.
    #[arg(long, value_name = "PER_SECOND", default_value_t = 500)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: u32,
    /// Operations that the flood keeps in flight on each connection.
    #[arg(long, value_name = "COUNT", default_value_t = 4_096)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub in_flight: u32,
    /// Number of connections of the flood.
    #[arg(long, value_name = "COUNT", default_value_t = 4)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub connections: u32,
    /// Flood with reads instead of writes.
    #[arg(long)]
    pub reads: bool,
    /// How often the flood runs.
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub turns: u32,
    /// How long each measurement takes, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub seconds: u64,
}

/// The number of concurrent measured callers.
const CALLERS: u32 = 64;
/// The number of families that the measured callers rotate.
const FAMILIES: u32 = 10_000;
/// How long the load and the flood run before each measurement.
const WARMUP: Duration = Duration::from_secs(1);

/// Formats the latencies of rotations.
fn waits(latencies: &Histogram<u64>, label: &str) -> Printout {
    let p50_us = latencies.value_at_quantile(0.5);
    let p99_us = latencies.value_at_quantile(0.99);
    let max_us = latencies.max();
    Printout::default()
        .row(
            label,
            format!(
                "p50 {}, p99 {}, at most {}",
                latency(p50_us),
                latency(p99_us),
                latency(max_us)
            ),
        )
        .json("rotations", latencies.len())
        .json("p50_us", p50_us)
        .json("p99_us", p99_us)
        .json("max_us", max_us)
}

/// Runs the benchmark.
pub async fn run(args: FloodArgs, format: Format) -> Result<Exit> {
    if args.nodes.tls {
        return Err(Usage::error("jeton bench flood does not support TLS: omit --tls"));
    }
    let mut cluster = args.nodes.start().await?;
    let tenants = nodes::tenants(&cluster, 1, |config| config.prefer_leader(true)).await?;
    let filled =
        fill::fill(&tenants, FAMILIES, jeton_cli_base::runtime::parallel::MANY, None, fill::plain)
            .await?;
    let mut families = Family::all(filled);
    let mut alone = Histogram::new(3)?;
    let mut beside = Histogram::new(3)?;
    let mut answers = (0, 0);
    let mut time = Duration::ZERO;
    for _ in 0..args.turns {
        for floods in [false, true] {
            let flood = if floods { Some(Flood::start(&args, &cluster).await?) } else { None };
            let callers = Caller::distribute(&tenants, families, CALLERS);
            let clock = Duration::from_secs(args.seconds);
            let rate = Some(args.rate);
            let (callers, seen) = load::measure(&cluster, callers, WARMUP, clock, rate).await?;
            families = Caller::gather(callers);
            match flood {
                None => alone.add(seen.latencies)?,
                Some(flood) => {
                    let (answered, refused, took) = flood.stop()?;
                    answers = (answers.0 + answered, answers.1 + refused);
                    time += took;
                    beside.add(seen.latencies)?;
                }
            }
        }
    }
    rotate::check(&tenants, families, None).await?;
    let durability = args.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;
    let a_second = |count| per(as_f64(count), time.as_secs_f64());
    let answered = a_second(answers.0);
    let refused = a_second(answers.1);
    // The ratio of the two 99th percentiles.
    let p99 = |latencies: &Histogram<u64>| as_f64(latencies.value_at_quantile(0.99));
    let p99_ratio = per(p99(&beside), p99(&alone));
    let printout = Printout::default()
        .part("alone", waits(&alone, "rotations alone"))
        .part("beside_flood", waits(&beside, "beside the flood"))
        .json("p99_ratio", p99_ratio)
        .row("p99, beside per alone", format!("{p99_ratio:.2}"))
        .json("flood_answered_per_s", answered)
        .row("flood, answered", format!("{answered:.0}/s"))
        .json("flood_refused_per_s", refused)
        .row("flood, refused", format!("{refused:.0}/s"))
        .fact("durability", durability);
    format.print(&printout)?;
    Ok(Exit::Ok)
}

/// A caller that sends as many requests as it can. Dropping it ends the flood.
struct Flood {
    shared: Arc<FloodState>,
    began: Instant,
    thread: Option<JoinHandle<Result<()>>>,
}

#[derive(Default)]
struct FloodState {
    over: AtomicBool,
    answered: AtomicU64,
    refused: AtomicU64,
    /// The key of the next record.
    next: AtomicU64,
}

impl Flood {
    /// Starts the flood on the leader.
    async fn start(args: &FloodArgs, cluster: &Cluster) -> Result<Self> {
        let leader = cluster.leader(nodes::PATIENCE).await?;
        let endpoint = format!("http://{}", cluster.endpoints()[leader]);
        let endpoint = Endpoint::try_from(endpoint)?.local_address(Some(FROM));
        let shared = Arc::<FloodState>::default();
        let args = args.clone();
        let works = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("flood".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let connections = (0..args.connections).map(|_| ask(&endpoint, &args, &works));
            runtime.block_on(future::try_join_all(connections)).map(drop)
        })?;
        Ok(Self { shared, began: Instant::now(), thread: Some(thread) })
    }

    /// Stops the flood. Returns the numbers of served and refused operations, and its duration.
    fn stop(mut self) -> Result<(u64, u64, Duration)> {
        let answered = &self.shared.answered;
        let refused = &self.shared.refused;
        let counts = (answered.load(Ordering::Relaxed), refused.load(Ordering::Relaxed));
        let took = self.began.elapsed();
        self.shared.over.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("it has already stopped")?;
        thread.join().map_err(|_| anyhow!("the flood panicked"))??;
        Ok((counts.0, counts.1, took))
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
    }
}

/// Runs one flood connection, which sends a new operation for each response.
async fn ask(endpoint: &Endpoint, args: &FloodArgs, shared: &FloodState) -> Result<()> {
    let channel = endpoint.connect().await.context("the flood can't connect")?;
    let (mut asking, asked) = mpsc::channel(4);
    let mut due = args.in_flight as usize;
    let mut send = async |count: &mut usize| {
        while *count > 0 {
            let some = (*count).min(MESSAGE);
            *count -= some;
            let operations = (0..some).map(|_| operation(shared, args.reads)).collect();
            asking.send(v1::PipelineRequest { operations }).await?;
        }
        anyhow::Ok(())
    };
    let mut client = PipelineServiceClient::new(channel);
    let mut first = due.min(MESSAGE);
    due -= first;
    send(&mut first).await?;
    let mut answers = client.pipeline(asked).await?.into_inner();
    // The remaining operations are sent while the first responses arrive.
    while !shared.over.load(Ordering::Relaxed) {
        let message = answers.message().await?.context("the node has ended the flood's stream")?;
        for result in &message.results {
            let refused = matches!(result.response, Some(Response::Failure(_)));
            let count = if refused { &shared.refused } else { &shared.answered };
            count.fetch_add(1, Ordering::Relaxed);
        }
        due += message.results.len();
        // Send at most two operations per response, so that sending doesn't starve receiving.
        let mut now = due.min(2 * message.results.len());
        due -= now;
        send(&mut now).await?;
    }
    Ok(())
}

fn operation(shared: &FloodState, reads: bool) -> v1::Operation {
    let number = shared.next.fetch_add(1, Ordering::Relaxed);
    let key = Bytes::copy_from_slice(&u128::from(number).to_be_bytes());
    let tenant = TENANT.to_owned();
    let kind = "flood".to_owned();
    let request = if reads {
        Request::GetRecord(v1::GetRecordRequest { tenant, kind, key, ..Default::default() })
    } else {
        Request::PutRecord(v1::PutRecordRequest {
            tenant,
            kind,
            request: Some(v1::RequestName { id: key.clone(), age_ms: 0 }),
            key,
            value: vec![7; VALUE].into(),
            lifetime_ms: Some(LIFETIME_MS),
            ..Default::default()
        })
    };
    let request = Some(request);
    v1::Operation { tag: number, deadline_ms: 30_000, request, ..v1::Operation::default() }
}
