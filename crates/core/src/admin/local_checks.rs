//! The cluster's setting for local checks. While it is on, a node may report that a token or
//! session is active from its own copy of the state, without contacting the leader. To keep such
//! checks correct, [a reply that reports an invalidation](invalidation_position) is delayed until
//! all nodes have seen that invalidation.
//!
//! The state machine's rules don't depend on the setting. It is stored as a row so that all nodes
//! see its changes in log order.

mod invalidation;

use serde::{Deserialize, Serialize};

use crate::codec::read_row;
use crate::command::SetLocalChecks;
use crate::context::Context;
use crate::error::ApplyResult;
use crate::ids::{Position, RecordKind};
use crate::limits::LOCAL_KINDS_MAX;
use crate::reply::{Refusal, Success};
use crate::rows::keys;
use crate::tables::{ReadTables, TablesError};

pub use invalidation::invalidation_position;

/// The cluster-wide setting that decides which tokens and sessions a node may check against its
/// local state alone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalCheckSetting {
    /// Whether local checks are enabled.
    pub is_on: bool,
    /// The kinds of records that hold access tokens or sessions, in all tenants. Sorted.
    pub kinds: Vec<RecordKind>,
    /// The log position of the last change; 0 if there was none.
    pub changed: Position,
}

impl LocalCheckSetting {
    /// Reads the setting from `tables`.
    ///
    /// # Errors
    /// [`TablesError`] if the rows can't be read.
    pub fn load(tables: &dyn ReadTables) -> Result<Self, TablesError> {
        Ok(read_row(tables, &keys::local_checks())?.unwrap_or_default())
    }

    /// Returns whether nodes may check records of `kind` locally. If `kind` is `None`, returns
    /// whether they may check access tokens and sessions locally.
    #[must_use]
    pub fn covers(&self, kind: Option<&RecordKind>) -> bool {
        self.is_on && kind.is_none_or(|kind| self.kinds.contains(kind))
    }

    /// Whether [`SetLocalChecks::AddKind`] would add this kind.
    #[must_use]
    pub fn would_add(&self, kind: &RecordKind) -> bool {
        self.is_on && !self.kinds.contains(kind) && self.kinds.len() < LOCAL_KINDS_MAX
    }
}

/// Applies `SetLocalChecks`. Writes the setting only if it differs from the stored one.
pub(crate) fn set(ctx: &mut Context<'_>, command: &SetLocalChecks) -> ApplyResult {
    let old = LocalCheckSetting::load(ctx.tables)?;
    let (is_on, mut kinds) = match command {
        SetLocalChecks::Off => (false, Vec::new()),
        SetLocalChecks::On(kinds) if kinds.len() > LOCAL_KINDS_MAX => {
            return Err(Refusal::limit("LOCAL_KINDS_MAX", LOCAL_KINDS_MAX).into());
        }
        SetLocalChecks::On(kinds) => (true, kinds.clone()),
        SetLocalChecks::AddKind(kind) if old.would_add(kind) => {
            (true, old.kinds.iter().chain([kind]).cloned().collect())
        }
        // Local checks are off, the kind is already listed, or the list is full.
        SetLocalChecks::AddKind(_) => (old.is_on, old.kinds.clone()),
    };
    kinds.sort_unstable();
    kinds.dedup();

    let is_unchanged = is_on == old.is_on && kinds == old.kinds;
    if !is_unchanged {
        let new = LocalCheckSetting { is_on, kinds, changed: ctx.position };
        ctx.write(keys::local_checks().to_vec(), &new)?;
    }
    Ok(Success::LocalChecksSet { already: is_unchanged })
}
