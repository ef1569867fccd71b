//! A typical load of an authorization server. Of 100 operations, 80 are rotations, 10 create a
//! family, 5 validate a token, 4 are for authorization codes (2 put, 2 consume), and 1 revokes a
//! family.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use jeton_client::{FamilyId, NewFamily, Tenant};

use super::rotate::Family;
use super::{FamiliesArgs, OperationTarget, consume, validate};
use crate::bench::nodes::{CLIENT, STEP_TIMEOUT};
use jeton_cli_base::output::OutputFormat;
use jeton_cli_base::output::exit::Exit;

/// Runs `jeton bench mixed`.
pub async fn run(args: FamiliesArgs, format: OutputFormat) -> Result<Exit> {
    super::run_on_families(args, format, "operations", MixedItem, |item| item.0).await
}

/// A counter that makes code names unique across all callers and steps.
static CODE_COUNTER: AtomicU64 = AtomicU64::new(0);

/// A family that the mix rotates and validates. It is never revoked: revocations use only the
/// families in [`CreatedItems`].
#[derive(Debug)]
struct MixedItem(Family);

/// The families and codes that a caller has created.
#[derive(Debug, Default)]
struct CreatedItems {
    families: Vec<FamilyId>,
    codes: Vec<String>,
}

/// An operation of the mix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Rotate,
    Create,
    Validate,
    PutCode,
    ConsumeCode,
    Revoke,
}

/// Returns the operation for a sequence number. The pattern repeats every 100 operations, and
/// creates each code or family before the operation that consumes or revokes it.
fn operation_at(sequence: usize) -> Operation {
    match sequence % 100 {
        slot if slot % 10 == 3 => Operation::Create,
        slot if slot % 20 == 7 => Operation::Validate,
        11 | 61 => Operation::PutCode,
        36 | 86 => Operation::ConsumeCode,
        99 => Operation::Revoke,
        _ => Operation::Rotate,
    }
}

impl OperationTarget for MixedItem {
    type CallerState = CreatedItems;

    async fn execute(
        &mut self,
        tenant: &Tenant,
        sequence: usize,
        created: &mut CreatedItems,
    ) -> Result<()> {
        match operation_at(sequence) {
            Operation::Rotate => self.0.rotate(tenant).await,
            Operation::Validate => validate::validate(&self.0, tenant).await,
            Operation::Create => {
                let subject = format!("{}-{sequence}", self.0.token.family());
                let new_family = NewFamily::new(subject, CLIENT).device("bench");
                let issued = tenant.create_family(new_family, STEP_TIMEOUT).await?;
                created.families.push(issued.token.family());
                Ok(())
            }
            Operation::Revoke => match created.families.pop() {
                Some(family) => {
                    let revoked = tenant.revoke_family(family, Some("bench"), STEP_TIMEOUT).await?;
                    ensure!(revoked.position.0 > 0, "a revocation has no position");
                    Ok(())
                }
                // Early in the run, the caller may not yet have created a family to revoke. Rotate
                // a token instead.
                None => self.0.rotate(tenant).await,
            },
            Operation::PutCode => {
                let name = CODE_COUNTER.fetch_add(1, Ordering::Relaxed).to_string();
                consume::put(tenant, name.clone()).await?;
                created.codes.push(name);
                Ok(())
            }
            Operation::ConsumeCode => match created.codes.pop() {
                Some(name) => consume::consume(tenant, &name).await.context("can't consume a code"),
                None => self.0.rotate(tenant).await,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_benchmark_runs_operations_in_the_documented_proportions() {
        let count =
            |operation| (0..100).filter(|sequence| operation_at(*sequence) == operation).count();
        assert_eq!(count(Operation::Rotate), 80);
        assert_eq!(count(Operation::Create), 10);
        assert_eq!(count(Operation::Validate), 5);
        assert_eq!((count(Operation::PutCode), count(Operation::ConsumeCode)), (2, 2));
        assert_eq!(count(Operation::Revoke), 1);
    }
}
