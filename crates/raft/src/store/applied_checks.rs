//! The applied state that local checks depend on.

use jeton_core::local_checks::LocalCheckSetting;
use tokio::time::Instant;

/// The local check setting, and the times of changes that other nodes may not have applied yet. A
/// restart or a snapshot install counts as both changes, because their real times are unknown.
#[derive(Default)]
pub(crate) struct AppliedChecks {
    pub(crate) setting: LocalCheckSetting,
    /// When this node applied the last change of the setting.
    pub(crate) changed_at: Option<Instant>,
    /// When this node applied the last removal of a member.
    pub(crate) removed_at: Option<Instant>,
}
