//! Checks families' current tokens with linearizable reads.

use anyhow::{Result, bail, ensure};
use jeton_client::{Check, Tenant, Validation};

use super::rotate::Family;
use super::{FamiliesArgs, OperationTarget};
use crate::bench::nodes::{CLIENT, STEP_TIMEOUT};
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::Exit;

/// Runs `jeton bench validate`.
pub async fn run(args: FamiliesArgs, format: OutputFormat) -> Result<Exit> {
    super::run_on_families(args, format, "validations", ValidationItem, |item| item.0).await
}

#[derive(Debug)]
struct ValidationItem(Family);

impl OperationTarget for ValidationItem {
    type CallerState = ();

    async fn execute(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        validate(&self.0, tenant).await
    }
}

/// Validates the token, which must be active because nothing else rotates or revokes it.
pub async fn validate(family: &Family, tenant: &Tenant) -> Result<()> {
    let check = Check::new().client(CLIENT);
    match tenant.validate(&family.token, check, STEP_TIMEOUT).await? {
        Validation::Active(read) => {
            ensure!(
                read.value.generation == family.token.generation(),
                "a validation returned an unexpected generation"
            );
            Ok(())
        }
        refused => bail!("validating a valid token returned {refused:?}"),
    }
}
