//! `jeton bench consume`: consumes one-time records, such as authorization codes, and verifies the
//! returned values.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jeton_client::{Consumed, Consumption, NewRecord, Tenant, digest};
use tokio::time::Instant;

use super::report::LoadReport;
use super::{LoadArgs, OperationTarget};
use crate::bench::nodes::{self, CLIENT, STEP_TIMEOUT};
use jeton_cli_base::output::Format;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::runtime::parallel;
use jeton_cli_base::runtime::progress::UNLIMITED_PARTS;

const RECORD_KIND: &str = "code";
const RECORD_LIFETIME: Duration = Duration::from_secs(3_600);
/// The time spent creating records, as a multiple of the time for which the benchmark consumes
/// them. It is above 1, so that the records don't run out.
const SURPLUS_FACTOR: f64 = 1.5;

/// Runs `jeton bench consume`.
pub async fn run(load: LoadArgs, format: Format) -> Result<Exit> {
    let plot = load.validate(UNLIMITED_PARTS, "records")?;
    let step_count = u32::try_from(load.load_steps()?.len())?;
    let mut cluster = load.nodes.start().await?;
    let tenants = load.connect_tenants(&cluster).await?;

    let creation_time =
        Duration::from_secs(load.warmup + load.seconds).mul_f64(SURPLUS_FACTOR) * step_count;
    let records = create_records(&tenants, Some(Instant::now() + creation_time)).await?;
    let count = u32::try_from(records.len())?;

    let (_, steps) = load.measure(&cluster, &tenants, records).await?;
    let durability = load.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    let operation_name = "consumptions";
    let item_count = ("records", count);
    LoadReport { operation_name, steps, durability, item_count, footprint: None }
        .print(format, plot)
}

async fn create_records(tenants: &[Tenant], deadline: Option<Instant>) -> Result<Vec<Record>> {
    let tenants = tenants.to_vec();
    let put = move |number: u32| {
        let tenant = tenants[number as usize % tenants.len()].clone();
        async move {
            put(&tenant, number.to_string()).await?;
            Ok(Record { number, is_consumed: false })
        }
    };
    parallel::run_all("creating records", UNLIMITED_PARTS, parallel::BULK_CALLERS, deadline, put)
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

#[derive(Debug)]
struct Record {
    number: u32,
    is_consumed: bool,
}

impl OperationTarget for Record {
    type CallerState = ();

    async fn execute(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        ensure!(!self.is_consumed, "the records ran out: they are consumed faster than created");
        self.is_consumed = true;
        consume(tenant, &self.number.to_string()).await
    }
}
