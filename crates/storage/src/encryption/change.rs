//! Follows a change of keys, and completes it when the last outdated file has gone. The module
//! above lists what a crash leaves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fmt, io};

use super::OperatorKeys;
use super::error::{EncryptionError, io_error};
use super::files::{is_outdated, outdated_files, parts};
use super::keyring::Keyring;
use super::keys_file::KeysFile;
use crate::data_dir::{DataDir, KEYS, LOGINS, LOGINS_KEY, LOGINS_REKEYING};
use crate::encrypted_backup::Passphrase;

/// How far the files of a directory are encrypted as its operator wants.
pub struct Change {
    dir: Arc<DataDir>,
    operator: OperatorKeys,
    keyring: Arc<Keyring>,
    /// Files that are not encrypted as new ones are, at the last count.
    outdated: AtomicUsize,
    is_complete: AtomicBool,
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Change").field("outdated", &self.outdated).finish_non_exhaustive()
    }
}

impl Change {
    /// Counts the files. `is_settled`: `KEYS` is as a complete change leaves it.
    pub(super) fn begin(
        dir: Arc<DataDir>,
        operator: OperatorKeys,
        keyring: Arc<Keyring>,
        is_settled: bool,
    ) -> Result<Self, EncryptionError> {
        let outdated = AtomicUsize::new(0);
        let is_complete = AtomicBool::new(false);
        let change = Self { dir, operator, keyring, outdated, is_complete };
        change.is_complete.store(change.count()? == 0 && is_settled, Ordering::Release);
        Ok(change)
    }

    /// The operator's key that protects new files; `None` if they are in clear.
    #[must_use]
    pub fn operator_key(&self) -> Option<&Arc<Passphrase>> {
        self.operator.current.as_ref()
    }

    /// Number of files that are not encrypted as new ones are, at the last count.
    #[must_use]
    pub fn outdated(&self) -> usize {
        self.outdated.load(Ordering::Acquire)
    }

    /// Whether no file needs an earlier key any more, or none a key at all if encryption is off.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }

    /// Counts the files again. After the last outdated one has gone, removes the keys that only
    /// such files needed, and returns `true`.
    ///
    /// # Errors
    /// [`EncryptionError`]. A later call tries again.
    pub fn finish(&self) -> Result<bool, EncryptionError> {
        if self.is_complete() {
            return Ok(true);
        }
        if self.count()? > 0 {
            return Ok(false);
        }
        // Otherwise a power failure could bring back removed files, and their key would be gone.
        for part in parts(&self.dir)? {
            self.dir.disk().sync_dir(&part).map_err(io_error("sync", &part))?;
        }
        if let Some(operator) = &self.operator.current {
            let file = KeysFile { keys: self.keyring.keys[..1].to_vec(), has_proof: true };
            file.write(&self.dir, operator, self.operator.cost, self.keyring.random.draw())?;
            self.keyring.refuse_clear();
        } else {
            self.dir.set_encrypted(false)?;
            let path = self.dir.path().join(KEYS);
            let disk = self.dir.disk();
            let _held = self.dir.hold().map_err(io_error("remove", &path))?;
            disk.remove(&path).map_err(io_error("remove", &path))?;
            disk.sync_dir(self.dir.path()).map_err(io_error("sync", self.dir.path()))?;
        }
        self.is_complete.store(true, Ordering::Release);
        Ok(true)
    }

    fn count(&self) -> Result<usize, EncryptionError> {
        let mut outdated = usize::from(self.history_is_outdated()?);
        for part in parts(&self.dir)? {
            let files = outdated_files(self.dir.disk().as_ref(), &part, &self.keyring);
            outdated += files.map_err(io_error("read", &part))?.len();
        }
        self.outdated.store(outdated, Ordering::Release);
        Ok(outdated)
    }

    /// Whether the history of logins still has to replace its key. It does that by itself.
    fn history_is_outdated(&self) -> Result<bool, EncryptionError> {
        let disk = self.dir.disk().as_ref();
        let logins = self.dir.path().join(LOGINS);
        // In this order: the mark is there before the new key is.
        let look = || -> io::Result<bool> {
            Ok(is_outdated(disk, &logins.join(LOGINS_KEY), &self.keyring)?
                || disk.exists(&logins.join(LOGINS_REKEYING))?)
        };
        look().map_err(io_error("read", &logins))
    }
}
