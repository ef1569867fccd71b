//! Reports the owner of a key to an operator.
//!
//! An *owner rule* is a setting that specifies which Redis keys are web sessions, and where they
//! contain the user id. That user is the key's *owner*, and revoking the user ends the key.

use super::ended::EndedKey;
use super::finding::{KeyRules, OwnerFinding};
use crate::budget::{Budget, Work};
use crate::command::OwnerRule;
use crate::error::Error;
use crate::ids::{SubjectId, TenantId, UnixMs};
use crate::redis::draft::KeySource as _;
use crate::redis::key::Key;
use crate::redis::read::DatabaseRows;
use crate::redis::row::{FoundKey, KeyState};
use crate::reply::Refusal;
use crate::tables::ReadTables;
use crate::tenant::Tenant;

/// The ownership status of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnerReport {
    /// There is no such key.
    Absent,
    /// The web session has ended, and writes that would recreate it are still being dropped.
    Ended,
    /// The key exists.
    Stored {
        /// The user whose revocation removes the key.
        subject: Option<SubjectId>,
        /// Whether the key is hidden because its user or tenant is suspended.
        is_suspended: bool,
        /// The owner that the current rules find in the value. It can differ from `subject` if the
        /// rules have changed since the key was written.
        finding: OwnerFinding,
    },
}

/// Returns the ownership status of a key.
///
/// # Errors
/// Returns [`Refusal::TenantUnknown`], [`Refusal::LimitReached`] if the budget is exceeded, or a
/// storage error.
pub fn report(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    db: u8,
    key_name: &[u8],
    rules: &[OwnerRule],
) -> Result<OwnerReport, Error> {
    let loaded_tenant = Tenant::require(tables, tenant)?;
    let database = DatabaseRows::open(loaded_tenant.rows(tables, now), db)?;
    let rules = KeyRules::new(rules, key_name);

    if let Some(FoundKey { key, state }) = database.find(key_name)?
        && matches!(state, KeyState::Exists | KeyState::Suspended)
    {
        let budget = Budget::new(Work::COMMAND);
        let mut key = Key::from_row(key_name, key);
        let owner_lookup = rules.find_in_key(&mut key, database, &budget)?;
        tables.spend(budget.spent());
        if budget.is_spent() {
            return Err(Refusal::too_costly().into());
        }

        let subject = key.owner.map(|owner| owner.subject);
        let is_suspended = state == KeyState::Suspended;
        return Ok(OwnerReport::Stored { subject, is_suspended, finding: owner_lookup });
    }

    // The key doesn't exist. Check whether writes to this key name are still blocked because a
    // session under it has ended.
    let head = database.head(key_name)?;
    let tombstone = EndedKey::load(database.rows, db, key_name, head.as_ref())?;
    let any_subject = None;
    let has_unique_name = rules.has_unique_name(any_subject);
    let are_writes_blocked =
        tombstone.is_late_save(database.rows, key_name, any_subject, has_unique_name)?
            || rules.closes_name() && tombstone.blocks_name(database, key_name, head.as_ref())?;
    Ok(if are_writes_blocked { OwnerReport::Ended } else { OwnerReport::Absent })
}
