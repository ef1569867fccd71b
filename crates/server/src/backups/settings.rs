//! The settings for automatic backups.

use std::path::PathBuf;

use super::destination::Destination;

/// The `backup_*` settings, without their prefix.
#[derive(Default)]
pub(crate) struct BackupSettings {
    pub(crate) destination: String,
    pub(crate) every_s: u64,
    pub(crate) backups_to_keep: usize,
    pub(crate) passphrase_file: PathBuf,
    pub(crate) machine_role: bool,
    pub(crate) s3_region: String,
    pub(crate) s3_endpoint: String,
    /// The setting `outgoing_tls_authorities`.
    pub(crate) authorities: PathBuf,
}

impl BackupSettings {
    /// Validates the settings. Returns the name of an invalid setting, and the error message.
    pub(crate) fn validation_error(&self) -> Option<(&'static str, String)> {
        Destination::from_settings(self).err()
    }
}
