//! The applied state that local checks depend on.

use jeton_core::local_checks::LocalCheckSetting;
use tokio::time::Instant;

/// The local check setting, and the times of two changes that other nodes may not have applied yet:
/// a new setting, and the removal of a member. After a restart or a snapshot install, their real
/// times are unknown, so both count as having just happened.
#[derive(Default)]
pub(crate) struct AppliedChecks {
    pub(crate) setting: LocalCheckSetting,
    /// When this node applied the last change of the setting.
    pub(crate) changed_at: Option<Instant>,
    /// When this node applied the last removal of a member.
    pub(crate) removed_at: Option<Instant>,
}
