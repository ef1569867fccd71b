//! The settings for automatic backups.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::place;

/// The node's `backup_*` settings.
#[derive(Clone, Default)]
pub(crate) struct BackupSettings {
    /// The setting `backup_to`: a folder or a bucket URL. Empty if automatic backups are off.
    pub(crate) destination: String,
    pub(crate) every_s: u64,
    /// 0 if continuous backups are off.
    pub(crate) changes_every_s: u64,
    /// Whether the setting `skip_commands` names a command.
    pub(crate) skips_commands: bool,
    /// The setting `backup_keep`. 0 keeps all backups.
    pub(crate) backups_to_keep: usize,
    pub(crate) passphrase_file: PathBuf,
    /// Whether credentials may come from the cloud's metadata service.
    pub(crate) machine_role: bool,
    pub(crate) s3_region: String,
    pub(crate) s3_endpoint: String,
    /// The setting `outgoing_tls_authorities`.
    pub(crate) authorities: PathBuf,
    /// The bucket's environment variables from `keys_dir`. The process's own take precedence.
    pub(crate) stored_variables: BTreeMap<String, String>,
    /// The settings that a leader with `keys_dir` stores beside the backups, as TOML.
    pub(crate) for_restore: String,
}

impl BackupSettings {
    /// Validates the settings. Returns the name of an invalid setting, and the error message.
    pub(crate) fn validation_error(&self) -> Option<(&'static str, String)> {
        place::open(self).err()
    }
}
