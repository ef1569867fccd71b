//! `jeton bench consume`: consumes one-time records, such as authorization codes, and verifies the
//! returned values.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jeton_client::{Consumed, Consumption, NewRecord, Tenant, digest};
use tokio::time::Instant;

use super::report::LoadReport;
use super::{LoadArgs, OperationTarget};
use crate::bench::nodes::{self, CLIENT, STEP_TIMEOUT};
use crate::bench::order::spread;
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::runtime::parallel;
use jeton_cli_base::runtime::progress::UNLIMITED_PARTS;

const RECORD_KIND: &str = "code";
const RECORD_LIFETIME: Duration = Duration::from_secs(3_600);
/// The time spent creating records, as a multiple of the time for which the benchmark consumes
/// them. It is above 1, so that the records don't run out.
const SURPLUS_FACTOR: f64 = 1.5;

/// Runs `jeton bench consume`.
pub async fn run(load: LoadArgs, format: OutputFormat) -> Result<Exit> {
    let plot = load.validate(UNLIMITED_PARTS, "records")?;
    let load_steps = load.load_steps()?;
    let step_count = u32::try_from(load_steps.len())?;
    let mut cluster = load.nodes.start().await?;
    let tenants = load.connect_tenants(&cluster).await?;

    // The number of records needed depends on the cluster's speed, so create records for a fixed
    // time instead of a fixed number.
    let creation_time =
        Duration::from_secs(load.warmup + load.seconds).mul_f64(SURPLUS_FACTOR) * step_count;
    let deadline = Instant::now() + creation_time;
    let mut numbers = create_records(&tenants, 0, UNLIMITED_PARTS, Some(deadline)).await?;

    // Add one spare record for each caller of each step: however slow the nodes are, each caller
    // still has a request in flight when its step ends.
    let caller_count: u32 = load_steps.iter().map(|step| step.in_flight).sum();
    let next_number = numbers.iter().max().map_or(0, |last| last + 1);
    numbers.extend(create_records(&tenants, next_number, caller_count, None).await?);
    let count = u32::try_from(numbers.len())?;

    let queue = Arc::new(RecordQueue::new(&numbers));
    // `measure` deals out items to the callers. Here every item is a handle to the same queue.
    let queue_handles = vec![queue; caller_count as usize];
    let (_, steps) = load.measure(&cluster, &tenants, queue_handles).await?;
    let durability = load.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    let operation_name = "consumptions";
    let item_count = ("records", count);
    LoadReport { operation_name, steps, durability, item_count, footprint: None }
        .print(format, plot)
}

/// Creates `count` records, or fewer if the deadline passes. Returns their numbers.
async fn create_records(
    tenants: &[Tenant],
    first_number: u32,
    count: u32,
    deadline: Option<Instant>,
) -> Result<Vec<u32>> {
    let tenants = tenants.to_vec();
    let create_record = move |index: u32| {
        let number = first_number + index;
        let tenant = tenants[number as usize % tenants.len()].clone();
        async move {
            put(&tenant, number.to_string()).await?;
            Ok(number)
        }
    };
    parallel::run_all("creating records", count, parallel::BULK_CALLERS, deadline, create_record)
        .await
}

/// Creates a one-time record under the digest of `name`, with `name` as its value.
pub async fn put(tenant: &Tenant, name: String) -> Result<()> {
    let record =
        NewRecord::new(RECORD_KIND, digest(&name)).create_only().value(name).client(CLIENT);
    tenant.put_record(record.lifetime(RECORD_LIFETIME), STEP_TIMEOUT).await?;
    Ok(())
}

/// Consumes a record, and checks its value.
pub async fn consume(tenant: &Tenant, name: &str) -> Result<()> {
    match tenant.consume(Consumption::new(RECORD_KIND, digest(name)), STEP_TIMEOUT).await? {
        Consumed::First { record, .. } => {
            ensure!(record.value == name.as_bytes(), "a consumed record has an unexpected value");
            Ok(())
        }
        refused @ Consumed::Refused(_) => bail!("consuming a record returned {refused:?}"),
    }
}

/// The records to consume. All callers and all steps of a run share one queue, because each record
/// can be consumed only once.
#[derive(Debug)]
struct RecordQueue {
    numbers: Vec<u32>,
    next_index: AtomicUsize,
}

impl RecordQueue {
    /// Queues the records in scattered order, so that even a short run uses old and new ones.
    fn new(numbers: &[u32]) -> Self {
        let numbers = spread(numbers.len()).map(|index| numbers[index]).collect();
        Self { numbers, next_index: AtomicUsize::new(0) }
    }
}

impl OperationTarget for Arc<RecordQueue> {
    type CallerState = ();

    async fn execute(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        let index = self.next_index.fetch_add(1, Ordering::Relaxed);
        let Some(number) = self.numbers.get(index) else {
            bail!("the records ran out: they are consumed faster than created");
        };
        consume(tenant, &number.to_string()).await
    }
}
