//! `jeton bench flood`: measures latency while another caller floods the cluster with requests.
//!
//! The benchmark alternates between a measurement without the flood and a measurement with it.
//!
//! The callers rotate families at a steady rate, from 127.0.0.1. The flood comes from 127.0.0.2, so
//! that nodes treat it as another caller, and has a thread of its own. It keeps the configured
//! number of operations in flight, and replaces a refused operation with a new one at once, without
//! backoff.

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
use jeton_nodes::cluster::Cluster;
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
use super::report::{SIGNIFICANT_DIGITS, as_f64, rounded_ratio};
use super::{fill, load};
use jeton_cli_base::output::exit::{Exit, UsageError};
use jeton_cli_base::output::numbers::format_latency;
use jeton_cli_base::output::{CliOutput, OutputFormat};

/// The address that the flood comes from.
const FLOOD_SOURCE_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
/// The maximum number of operations that the flood sends in one pipeline message.
const OPERATIONS_PER_MESSAGE: usize = 64;
/// Length of the values that the flood writes.
const VALUE_BYTES: usize = 100;
/// Lifetime of the records that the flood writes.
const RECORD_LIFETIME_MS: u64 = 10_000;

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
    /// Number of rounds. Each measures once without the flood, and once with it.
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
fn latency_output(latencies: &Histogram<u64>, label: &str) -> CliOutput {
    let p50_us = latencies.value_at_quantile(0.5);
    let p99_us = latencies.value_at_quantile(0.99);
    let max_us = latencies.max();
    CliOutput::default()
        .row(
            label,
            format!(
                "p50 {}, p99 {}, at most {}",
                format_latency(p50_us),
                format_latency(p99_us),
                format_latency(max_us)
            ),
        )
        .json("rotations", latencies.len())
        .json("p50_us", p50_us)
        .json("p99_us", p99_us)
        .json("max_us", max_us)
}

/// Runs the benchmark.
pub async fn run(args: FloodArgs, format: OutputFormat) -> Result<Exit> {
    if args.nodes.tls {
        return Err(UsageError::error("jeton bench flood does not support TLS: omit --tls"));
    }

    let mut cluster = args.nodes.start().await?;
    let tenants = nodes::connect_tenants(&cluster, 1, |config| config.prefer_leader(true)).await?;
    let fill_result = fill::create_families(
        &tenants,
        FAMILIES,
        jeton_cli_base::runtime::parallel::BULK_CALLERS,
        None,
        fill::default_family,
    )
    .await?;

    let mut families = Family::from_fill(fill_result);
    let mut baseline_latencies = Histogram::new(SIGNIFICANT_DIGITS)?;
    let mut flood_latencies = Histogram::new(SIGNIFICANT_DIGITS)?;
    let mut flood_totals = FloodTotals::default();

    // Alternate between measuring with and without the flood, so that other load on the machine
    // affects both results equally.
    for _ in 0..args.turns {
        for with_flood in [false, true] {
            let flood = if with_flood { Some(Flood::start(&args, &cluster).await?) } else { None };
            let callers = Caller::distribute(&tenants, families, CALLERS);
            let duration = Duration::from_secs(args.seconds);
            let rate = Some(args.rate);
            let (callers, measurement) =
                load::measure(&cluster, callers, WARMUP, duration, rate).await?;
            families = Caller::gather(callers);

            match flood {
                None => baseline_latencies.add(measurement.latencies)?,
                Some(flood) => {
                    flood.stop(&mut flood_totals)?;
                    flood_latencies.add(measurement.latencies)?;
                }
            }
        }
    }

    rotate::verify_generations(&tenants, families, None).await?;
    let durability = args.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    let per_second = |count| rounded_ratio(as_f64(count), flood_totals.duration.as_secs_f64());
    let served_per_s = per_second(flood_totals.served);
    let refused_per_s = per_second(flood_totals.refused);
    // The main result: by which factor the flood raises the 99th percentile.
    let p99 = |latencies: &Histogram<u64>| as_f64(latencies.value_at_quantile(0.99));
    let p99_ratio = rounded_ratio(p99(&flood_latencies), p99(&baseline_latencies));

    let output = CliOutput::default()
        .part("alone", latency_output(&baseline_latencies, "rotations alone"))
        .part("beside_flood", latency_output(&flood_latencies, "beside the flood"))
        .json("p99_ratio", p99_ratio)
        .row("p99, beside per alone", format!("{p99_ratio:.2}"))
        .json("flood_answered_per_s", served_per_s)
        .row("flood, answered", format!("{served_per_s:.0}/s"))
        .json("flood_refused_per_s", refused_per_s)
        .row("flood, refused", format!("{refused_per_s:.0}/s"))
        .field("durability", durability);
    format.print(&output)?;
    Ok(Exit::Ok)
}

/// A caller that sends as many requests as it can. Dropping it ends the flood.
struct Flood {
    state: Arc<FloodState>,
    started_at: Instant,
    thread: Option<JoinHandle<Result<()>>>,
}

#[derive(Default)]
struct FloodState {
    is_stopped: AtomicBool,
    served_count: AtomicU64,
    refused_count: AtomicU64,
    /// A counter that provides the key of the next record that the flood writes.
    next_key: AtomicU64,
}

/// The number of operations that the cluster served and refused in all floods, and their duration.
#[derive(Default)]
struct FloodTotals {
    served: u64,
    refused: u64,
    duration: Duration,
}

impl Flood {
    /// Starts a thread that floods the current leader with requests.
    async fn start(args: &FloodArgs, cluster: &Cluster) -> Result<Self> {
        let leader = cluster.leader(nodes::STEP_TIMEOUT).await?;
        let endpoint = format!("http://{}", cluster.endpoints()[leader]);
        let endpoint = Endpoint::try_from(endpoint)?.local_address(Some(FLOOD_SOURCE_IP));

        let flood_state = Arc::<FloodState>::default();
        let args = args.clone();
        let state = Arc::clone(&flood_state);
        let thread = std::thread::Builder::new().name("flood".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let connections =
                (0..args.connections).map(|_| flood_connection(&endpoint, &args, &state));
            runtime.block_on(future::try_join_all(connections)).map(drop)
        })?;

        Ok(Self { state: flood_state, started_at: Instant::now(), thread: Some(thread) })
    }

    /// Stops the flood, and adds its results to `totals`.
    fn stop(mut self, totals: &mut FloodTotals) -> Result<()> {
        totals.served += self.state.served_count.load(Ordering::Relaxed);
        totals.refused += self.state.refused_count.load(Ordering::Relaxed);
        totals.duration += self.started_at.elapsed();

        self.state.is_stopped.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("it has already stopped")?;
        thread.join().map_err(|_| anyhow!("the flood panicked"))?
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Runs one flood connection, which sends a new operation for each response.
async fn flood_connection(endpoint: &Endpoint, args: &FloodArgs, state: &FloodState) -> Result<()> {
    let channel = endpoint.connect().await.context("the flood can't connect")?;

    let (mut sender, requests) = mpsc::channel(4);
    let mut unsent_count = args.in_flight as usize;
    let mut send_operations = async |mut count: usize| {
        while count > 0 {
            let batch_size = count.min(OPERATIONS_PER_MESSAGE);
            count -= batch_size;
            let operations = (0..batch_size).map(|_| next_operation(state, args.reads)).collect();
            sender.send(v1::PipelineRequest { operations }).await?;
        }
        anyhow::Ok(())
    };

    let mut client = PipelineServiceClient::new(channel);
    // Queue only one message for now. Nothing reads from the channel until the gRPC call has
    // started, so queueing more could block.
    let first_batch_size = unsent_count.min(OPERATIONS_PER_MESSAGE);
    unsent_count -= first_batch_size;
    send_operations(first_batch_size).await?;
    let mut responses = client.pipeline(requests).await?.into_inner();

    // The remaining operations are sent while the first responses arrive.
    while !state.is_stopped.load(Ordering::Relaxed) {
        let message =
            responses.message().await?.context("the node has ended the flood's stream")?;
        for result in &message.results {
            let is_refused = matches!(result.response, Some(Response::Failure(_)));
            let count = if is_refused { &state.refused_count } else { &state.served_count };
            count.fetch_add(1, Ordering::Relaxed);
        }

        unsent_count += message.results.len();
        // Send at most two new operations for each received result, so that sending doesn't keep
        // this task from receiving.
        let to_send = unsent_count.min(2 * message.results.len());
        unsent_count -= to_send;
        send_operations(to_send).await?;
    }
    Ok(())
}

fn next_operation(shared: &FloodState, reads: bool) -> v1::Operation {
    let number = shared.next_key.fetch_add(1, Ordering::Relaxed);
    let key = Bytes::copy_from_slice(&u128::from(number).to_be_bytes());
    let tenant = TENANT.to_owned();
    let kind = "flood".to_owned();

    let request = if reads {
        Request::GetRecord(v1::GetRecordRequest { tenant, kind, key, ..Default::default() })
    } else {
        Request::PutRecord(v1::PutRecordRequest {
            tenant,
            kind,
            // The request id, by which the cluster recognises a retry.
            request: Some(v1::RequestName { id: key.clone(), age_ms: 0 }),
            key,
            value: vec![7; VALUE_BYTES].into(),
            lifetime_ms: Some(RECORD_LIFETIME_MS),
            ..Default::default()
        })
    };

    let request = Some(request);
    v1::Operation { tag: number, deadline_ms: 30_000, request, ..v1::Operation::default() }
}
