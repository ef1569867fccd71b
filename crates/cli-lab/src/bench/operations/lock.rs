//! `jeton bench lock`: acquires and releases uncontended locks. Each cycle takes two commands.

use anyhow::{Result, bail, ensure};
use clap::Args;
use jeton_client::{Acquisition, NewLease, Tenant};

use super::report::LoadReport;
use super::{LoadArgs, OperationTarget};
use crate::bench::nodes::{self, STEP_TIMEOUT};
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::Exit;

/// The arguments of `jeton bench lock`.
#[derive(Debug, Clone, Args)]
pub struct LockArgs {
    /// The options of the load.
    #[command(flatten)]
    pub load: LoadArgs,
    /// Number of locks that are used in turn, at least one for each caller.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub locks: u32,
}

/// Runs `jeton bench lock`.
pub async fn run(LockArgs { load, locks }: LockArgs, format: OutputFormat) -> Result<Exit> {
    let plot = load.validate(locks, "locks")?;
    let mut cluster = load.nodes.start().await?;
    let tenants = load.connect_tenants(&cluster).await?;

    let items = (0..locks).map(|number| Lock { name: format!("lock-{number}") }).collect();
    let (_, steps) = load.measure(&cluster, &tenants, items).await?;
    let durability = load.nodes.durability(&cluster);
    nodes::stop(&mut cluster).await?;

    let operation_name = "locks and unlocks";
    let item_count = ("locks", locks);
    LoadReport { operation_name, steps, durability, item_count, footprint: None }
        .print(format, plot)
}

#[derive(Debug)]
struct Lock {
    name: String,
}

impl OperationTarget for Lock {
    type CallerState = ();

    async fn execute(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        match tenant.acquire(NewLease::new(self.name.as_str()), STEP_TIMEOUT).await? {
            Acquisition::Granted(lease) => {
                ensure!(lease.release(STEP_TIMEOUT).await?, "a lease was lost while it was held");
                Ok(())
            }
            held @ Acquisition::Held { .. } => bail!("a free lock was not granted: {held:?}"),
        }
    }
}
