//! The settings of the backups that a node makes by itself.

use std::path::PathBuf;

use super::place::Place;

/// Each field is the setting of the same name, which begins with `backup_`.
#[derive(Default)]
pub(crate) struct BackupSettings {
    pub(crate) to: String,
    pub(crate) every_s: u64,
    pub(crate) keep: usize,
    pub(crate) passphrase_file: PathBuf,
    pub(crate) machine_role: bool,
    pub(crate) s3_region: String,
    pub(crate) s3_endpoint: String,
    /// The setting `outgoing_tls_authorities`.
    pub(crate) authorities: PathBuf,
}

impl BackupSettings {
    /// The setting that is wrong, and why.
    pub(crate) fn problem(&self) -> Option<(&'static str, String)> {
        Place::of(self).err()
    }
}
