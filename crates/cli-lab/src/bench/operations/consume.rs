//! Consumes one-time records, such as codes. Each is consumed once, and its caller gets the value.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use jeton_client::{Consumed, Consumption, NewRecord, Tenant, digest};
use tokio::time::Instant;

use super::report::LoadReport;
use super::{Item, LoadArgs};
use crate::bench::nodes::{self, CLIENT, PATIENCE};
use jeton_cli_base::output::Format;
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::runtime::parallel;
use jeton_cli_base::runtime::progress::ENDLESS;

const KIND: &str = "code";
const LIFETIME: Duration = Duration::from_secs(3_600);
/// Records are created for this multiple of the run's duration, so that they don't run out.
const MORE: f64 = 1.5;

/// Runs `jeton bench consume`.
pub async fn run(load: LoadArgs, format: Format) -> Result<Exit> {
    let plot = load.check(ENDLESS, "records")?;
    let steps = u32::try_from(load.steps()?.len())?;
    let mut cluster = load.nodes.start().await?;
    let tenants = load.tenants(&cluster).await?;
    let time = Duration::from_secs(load.warmup + load.seconds).mul_f64(MORE) * steps;
    let records = make(&tenants, Some(Instant::now() + time)).await?;
    let count = u32::try_from(records.len())?;

    let (_, steps) = load.measure(&cluster, &tenants, records).await?;
    let durability = load.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;
    let done = "consumptions";
    let stock = ("records", count);
    LoadReport { done, steps, durability, stock, footprint: None }.print(format, plot)
}

async fn make(tenants: &[Tenant], until: Option<Instant>) -> Result<Vec<Record>> {
    let tenants = tenants.to_vec();
    let put = move |number: u32| {
        let tenant = tenants[number as usize % tenants.len()].clone();
        async move {
            put(&tenant, number.to_string()).await?;
            Ok(Record { number, is_consumed: false })
        }
    };
    parallel::each("creating records", ENDLESS, parallel::MANY, until, put).await
}

/// Puts a record that can be consumed once. Its value is its name.
pub async fn put(tenant: &Tenant, name: String) -> Result<()> {
    let record = NewRecord::new(KIND, digest(&name)).create_only().value(name).client(CLIENT);
    tenant.put_record(record.lifetime(LIFETIME), PATIENCE).await?;
    Ok(())
}

/// Consumes a record, and checks its value.
pub async fn consume(tenant: &Tenant, name: &str) -> Result<()> {
    match tenant.consume(Consumption::new(KIND, digest(name)), PATIENCE).await? {
        Consumed::First { record, .. } => {
            ensure!(record.value == name.as_bytes(), "a record had another one's value");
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

impl Item for Record {
    type CallerState = ();

    async fn visit(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        ensure!(!self.is_consumed, "the records ran out: they are consumed faster than made");
        self.is_consumed = true;
        consume(tenant, &self.number.to_string()).await
    }
}
