//! The data from applied entries that a node needs for local checks, in which it checks tokens
//! without contacting a quorum.

use jeton_core::local_checks::LocalCheckSetting;
use tokio::time::Instant;

/// The setting for local checks (token checks without a quorum), and when this node last applied a
/// change of that setting or the removal of a member.
///
/// The times matter because other nodes may not have applied a recent change yet. After a restart
/// or a snapshot install, the times are unknown, so both changes count as having just happened.
#[derive(Default)]
pub(crate) struct LocalCheckState {
    pub(crate) setting: LocalCheckSetting,
    /// When this node last applied an entry that changed the setting for local checks.
    pub(crate) changed_at: Option<Instant>,
    /// When this node last applied an entry that removed a member from the cluster.
    pub(crate) removed_at: Option<Instant>,
}
