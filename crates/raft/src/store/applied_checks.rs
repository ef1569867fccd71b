//! What the applied entries say about local checks.

use jeton_core::local_checks::LocalCheckSetting;
use tokio::time::Instant;

/// The setting, and the changes that other nodes may not have applied yet. A start or a new base
/// file counts as both changes, because it hides when they happened.
#[derive(Default)]
pub(crate) struct AppliedChecks {
    pub(crate) setting: LocalCheckSetting,
    /// When this node applied the last change of the setting.
    pub(crate) changed_at: Option<Instant>,
    /// When this node applied the last removal of a member.
    pub(crate) removed_at: Option<Instant>,
}
