//! Reads families with linearizable reads.

use anyhow::{Result, ensure};
use jeton_client::{Consistency, Tenant};

use super::rotate::Family;
use super::{FamiliesArgs, OperationTarget};
use crate::bench::nodes::STEP_TIMEOUT;
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::Exit;

/// Runs `jeton bench read`.
pub async fn run(args: FamiliesArgs, format: OutputFormat) -> Result<Exit> {
    super::run_on_families(args, format, "reads", ReadItem, |item| item.0).await
}

#[derive(Debug)]
struct ReadItem(Family);

impl OperationTarget for ReadItem {
    type CallerState = ();

    async fn execute(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        let Family { token, rotations } = &self.0;
        let read =
            tenant.get_family(token.family(), Consistency::Linearizable, STEP_TIMEOUT).await?;
        // A family's generation counts its rotations.
        ensure!(read.value.generation.0 == *rotations, "a read returned an unexpected generation");
        Ok(())
    }
}
