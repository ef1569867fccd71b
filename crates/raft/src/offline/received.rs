//! Decides whether a backup that a node has just sent is kept. A backup is refused only if it is
//! damaged, and never because the receiver is older than the node or lacks the node's key.

use jeton_core::backup::BackupHeader;
use jeton_core::level::Level;
use jeton_storage::encrypted_backup::KeyId;

use super::{OfflineError, VerifiedBackup};

/// How much of a received backup could be verified.
#[derive(Debug)]
pub enum ReceivedBackup {
    /// All checksums and all rows were verified.
    Verified(Box<VerifiedBackup>),
    /// All checksums were verified, but this release can't decode the rows.
    NewerLevel(Box<NewerBackup>),
    /// Nothing was verified, because this release doesn't know the file's format.
    NewerFormat,
    /// Nothing was verified, because the node has encrypted the backup with a key that is not
    /// available here.
    MissingKey,
}

/// A backup whose checksums match, but whose level this release doesn't know.
#[derive(Debug)]
pub struct NewerBackup {
    /// The level of the cluster that was backed up.
    pub level: Level,
    /// The backup's header, unless it has fields that this release doesn't know.
    pub header: Option<BackupHeader>,
    /// The log index of the state that was backed up.
    pub index: u64,
    /// The number of rows.
    pub rows: u64,
    /// The digest of the rows.
    pub digest: u128,
    /// Length of the file.
    pub bytes: u64,
    /// Whether the file is encrypted.
    pub encrypted: bool,
    /// The id of the encryption key, if a node has encrypted the backup with its own key.
    pub key: Option<KeyId>,
}

impl ReceivedBackup {
    /// Passes on those errors of a verification that may mean damage.
    pub(super) fn from_verification(
        result: Result<VerifiedBackup, OfflineError>,
    ) -> Result<Self, OfflineError> {
        match result {
            Ok(verified) => Ok(Self::Verified(Box::new(verified))),
            Err(OfflineError::NewerLevel(backup)) => Ok(Self::NewerLevel(backup)),
            Err(error) if error.needs_newer_release() => Ok(Self::NewerFormat),
            Err(error) => Err(error),
        }
    }
}
