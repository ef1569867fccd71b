//! Decrypts and verifies stored backups. These operations are slow, and must run on a separate
//! thread.

use std::path::Path;

use jeton_storage::encrypted_backup::{KeyId, SealedError, check_passphrase, starts_sealed};
use tokio::time::Instant;

use super::inventory::Finding;
use super::offline::{self, OperatorKeys, Passphrase, Verified};
use super::passphrase::TypedPassphrase;
use super::{BackupError, explain};

/// The secrets that decrypt backups. New backups use the passphrase, or else the node's first key.
#[derive(Clone)]
pub(super) struct BackupKeys {
    pub(super) passphrase: TypedPassphrase,
    pub(super) of_node: OperatorKeys,
}

impl BackupKeys {
    /// Returns the secret that encrypts new backups.
    pub(super) fn current(&self) -> Option<&Passphrase> {
        self.passphrase.forms().next().or(self.of_node.current.as_deref())
    }

    /// Finds the key for the backup with this header. Returns `None` if the backup is not
    /// encrypted.
    pub(super) fn find(&self, begin: &[u8]) -> Result<Option<&Passphrase>, Finding> {
        if !starts_sealed(begin) {
            return Ok(None);
        }
        for key in self.passphrase.forms().chain(self.of_node.all().map(AsRef::as_ref)) {
            match check_passphrase(begin, key) {
                Ok(()) => return Ok(Some(key)),
                Err(SealedError::Passphrase) => {}
                Err(damage) => return Err(Finding::damaged(explain(damage))),
            }
        }
        Err(Finding::NeedsKey(KeyId::named_in(begin)))
    }

    /// Reads every row of a backup. Reports it as damaged if `is_expected` rejects it.
    pub(super) fn verify(
        &self,
        file: &Path,
        begin: &[u8],
        is_expected: impl Fn(&Verified) -> bool,
    ) -> Result<Finding, BackupError> {
        let key = match self.find(begin) {
            Ok(key) => key,
            Err(finding) => return Ok(finding),
        };
        match offline::verify(file, key) {
            Ok(verified) if is_expected(&verified) => {
                Ok(Finding::Opens { at: Instant::now(), with_current_key: key == self.current() })
            }
            Ok(_) => Ok(Finding::damaged("it has the content of another backup".to_owned())),
            Err(error) if error.is_verdict() => Ok(Finding::damaged(explain(error))),
            Err(error) => Err(explain(error)),
        }
    }
}
