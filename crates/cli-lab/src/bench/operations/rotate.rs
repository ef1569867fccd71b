//! Rotates the tokens of families. Afterwards it reads every family's generation, which must equal
//! the number of acknowledged rotations.

use std::convert::identity;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use jeton_client::{Consistency, RefreshToken, RotateContext, Rotation, Tenant};
use tokio::time::Instant;

use super::{FamiliesArgs, OperationTarget};
use crate::bench::fill::FillResult;
use crate::bench::nodes::{CLIENT, STEP_TIMEOUT};
use jeton_cli_base::output::exit::Exit;
use jeton_cli_base::output::numbers::format_number;
use jeton_cli_base::output::{OutputFormat, print_stderr};
use jeton_cli_base::runtime::parallel;

/// Runs `jeton bench rotate`.
pub async fn run(args: FamiliesArgs, format: OutputFormat) -> Result<Exit> {
    super::run_on_families(args, format, "rotations", identity, identity).await
}

/// A family's current token, and the number of its acknowledged rotations.
#[derive(Debug)]
pub struct Family {
    pub token: RefreshToken,
    pub rotations: u64,
}

impl Family {
    /// Returns all created families, in the order of their numbers.
    pub fn from_fill(fill_result: FillResult) -> Vec<Self> {
        let mut families = fill_result.families;
        families.sort_unstable_by_key(|family| family.number);
        let family = |token| Self { token, rotations: 0 };
        families.into_iter().map(|created| family(created.issued.token)).collect()
    }

    /// Rotates the token once.
    pub async fn rotate(&mut self, tenant: &Tenant) -> Result<()> {
        let generation = self.token.generation();
        let rotation = tenant.rotate(&self.token, RotateContext::new(CLIENT), STEP_TIMEOUT).await?;
        let Rotation::Rotated(issued) = rotation else {
            bail!("an uncontended rotation returned {rotation:?}");
        };

        ensure!(
            issued.generation == generation.next(),
            "generation {} was rotated into {}",
            generation.0,
            issued.generation.0
        );

        self.token = issued.token;
        self.rotations += 1;
        Ok(())
    }
}

impl OperationTarget for Family {
    type CallerState = ();

    async fn execute(&mut self, tenant: &Tenant, _: usize, _: &mut ()) -> Result<()> {
        self.rotate(tenant).await
    }
}

/// Verifies that each family's generation matches its acknowledged rotations. Stops early at
/// `deadline`.
pub async fn verify_generations(
    tenants: &[Tenant],
    families: Vec<Family>,
    deadline: Option<Instant>,
) -> Result<()> {
    let count = u32::try_from(families.len())?;
    let families = Arc::new(families);
    let tenants = tenants.to_vec();

    let verify = move |number: u32| {
        let families = Arc::clone(&families);
        let number = number as usize;
        let tenant = tenants[number % tenants.len()].clone();
        async move {
            let Family { token, rotations } = &families[number];
            let id = token.family();
            let read = tenant.get_family(id, Consistency::Linearizable, STEP_TIMEOUT).await?;
            let generation = read.value.generation.0;

            ensure!(read.value.dead.is_none(), "family {id} is revoked or expired");
            ensure!(
                generation == *rotations,
                "family {id} has generation {generation} after {rotations} acknowledged rotations"
            );
            Ok(())
        }
    };

    let results =
        parallel::run_all("checking families", count, parallel::BULK_CALLERS, deadline, verify)
            .await;
    let verified_count = results.context("the benchmark's own results are wrong")?.len();

    let scope = if verified_count == count as usize {
        "every family".to_owned()
    } else {
        format!(
            "each of the {} families checked before the deadline",
            format_number(verified_count as u64)
        )
    };
    print_stderr(&format!("{scope} is at the generation that was acknowledged"));
    Ok(())
}
