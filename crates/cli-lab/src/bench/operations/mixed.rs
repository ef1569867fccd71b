//! A typical load of an authorization server. Of 100 operations, 80 are rotations, 10 create a
//! family, 5 validate a token, 4 are for codes (2 put, 2 consume), and 1 revokes a family.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use jeton_client::{FamilyId, NewFamily, Tenant};

use super::rotate::Family;
use super::{FamiliesArgs, Item, consume, validate};
use crate::bench::nodes::{CLIENT, PATIENCE};
use jeton_cli_base::output::Format;
use jeton_cli_base::output::exit::Exit;

/// Runs `jeton bench mixed`.
pub async fn run(args: FamiliesArgs, format: Format) -> Result<Exit> {
    super::over_families(args, format, "operations", MixedItem, |busy| busy.0).await
}

/// A counter that makes code names unique across all callers and steps.
static CODES: AtomicU64 = AtomicU64::new(0);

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
enum Kind {
    Rotate,
    Create,
    Validate,
    PutCode,
    ConsumeCode,
    Revoke,
}

/// Returns the operation for a sequence number. Codes and families are created some operations
/// before they are consumed or revoked.
fn kind(turn: usize) -> Kind {
    match turn % 100 {
        part if part % 10 == 3 => Kind::Create,
        part if part % 20 == 7 => Kind::Validate,
        11 | 61 => Kind::PutCode,
        36 | 86 => Kind::ConsumeCode,
        99 => Kind::Revoke,
        _ => Kind::Rotate,
    }
}

impl Item for MixedItem {
    type CallerState = CreatedItems;

    async fn visit(&mut self, tenant: &Tenant, turn: usize, made: &mut CreatedItems) -> Result<()> {
        match kind(turn) {
            Kind::Rotate => self.0.rotate(tenant).await,
            Kind::Validate => validate::validate(&self.0, tenant).await,
            Kind::Create => {
                let subject = format!("{}-{turn}", self.0.token.family());
                let new = NewFamily::new(subject, CLIENT).device("bench");
                let issued = tenant.create_family(new, PATIENCE).await?;
                made.families.push(issued.token.family());
                Ok(())
            }
            Kind::Revoke => match made.families.pop() {
                Some(family) => {
                    let revoked = tenant.revoke_family(family, Some("bench"), PATIENCE).await?;
                    ensure!(revoked.position.0 > 0, "a revocation has no position");
                    Ok(())
                }
                // Early in the run, the caller may not have created a family yet.
                None => self.0.rotate(tenant).await,
            },
            Kind::PutCode => {
                let name = CODES.fetch_add(1, Ordering::Relaxed).to_string();
                consume::put(tenant, name.clone()).await?;
                made.codes.push(name);
                Ok(())
            }
            Kind::ConsumeCode => match made.codes.pop() {
                Some(name) => consume::consume(tenant, &name).await.context("a code of the mix"),
                None => self.0.rotate(tenant).await,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mix_is_as_it_says() {
        let count = |of| (0..100).filter(|turn| kind(*turn) == of).count();
        assert_eq!(count(Kind::Rotate), 80);
        assert_eq!(count(Kind::Create), 10);
        assert_eq!(count(Kind::Validate), 5);
        assert_eq!((count(Kind::PutCode), count(Kind::ConsumeCode)), (2, 2));
        assert_eq!(count(Kind::Revoke), 1);
    }
}
