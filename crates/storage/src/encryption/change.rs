//! Tracks a *migration* of a directory's encryption: turning it on, rotating its key, or turning it
//! off. The migration is complete once no *outdated* file, which uses the previous encryption, is
//! left. The parent module describes crash recovery.
//!
//! This module re-encrypts no data. The log, the state and the history of logins replace their own
//! files. The node must call [`EncryptionMigration::finish`] until it returns `true`.
//!
//! The *data keys*, from which each file's key is derived, are stored in the file `KEYS`. The
//! *operator's key* encrypts that file.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fmt, io};

use super::OperatorKeys;
use super::error::{EncryptionError, io_error};
use super::files::{data_subdirs, is_outdated, outdated_files};
use super::keyring::Keyring;
use super::keys_file::KeysFile;
use crate::data_dir::DataDir;
use crate::data_dir::files::{KEYS, LOGINS, LOGINS_KEY, LOGINS_REKEYING};
use crate::encrypted_backup::Passphrase;

/// The progress of migrating a directory's files to the configured encryption.
pub struct EncryptionMigration {
    dir: Arc<DataDir>,
    operator_keys: OperatorKeys,
    keyring: Arc<Keyring>,
    /// The number of files that still used the previous encryption when they were last counted.
    outdated_file_count: AtomicUsize,
    is_complete: AtomicBool,
}

impl fmt::Debug for EncryptionMigration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptionMigration")
            .field("outdated", &self.outdated_file_count)
            .finish_non_exhaustive()
    }
}

impl EncryptionMigration {
    /// Starts to track the migration to the configured encryption, and counts the files that still
    /// need it. `keys_are_final` means that the `KEYS` file needs no further update: it holds a
    /// single data key, and marks the directory as fully encrypted.
    pub(super) fn begin(
        dir: Arc<DataDir>,
        operator_keys: OperatorKeys,
        keyring: Arc<Keyring>,
        keys_are_final: bool,
    ) -> Result<Self, EncryptionError> {
        let outdated_file_count = AtomicUsize::new(0);
        let is_complete = AtomicBool::new(false);
        let migration = Self { dir, operator_keys, keyring, outdated_file_count, is_complete };
        let has_outdated_files = migration.count_outdated()? > 0;
        migration.is_complete.store(!has_outdated_files && keys_are_final, Ordering::Release);
        Ok(migration)
    }

    /// Returns the operator's key that protects new files, or `None` if they are plaintext.
    #[must_use]
    pub fn operator_key(&self) -> Option<&Arc<Passphrase>> {
        self.operator_keys.current.as_ref()
    }

    /// Returns the number of files that still used the previous encryption when they were last
    /// counted.
    #[must_use]
    pub fn outdated(&self) -> usize {
        self.outdated_file_count.load(Ordering::Acquire)
    }

    /// Returns whether all files have been migrated to the configured encryption: to the current
    /// key if encryption is on, or to plaintext if it is off.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }

    /// Finishes the migration to the configured encryption, if no file uses the previous encryption
    /// any more. Removes the data keys that are no longer needed. Returns whether the migration is
    /// complete.
    ///
    /// # Errors
    /// [`EncryptionError::Io`] if a file can't be read, written or removed, and
    /// [`EncryptionError::DataDir`] if the directory can't be marked as unencrypted. A later call
    /// tries again.
    pub fn finish(&self) -> Result<bool, EncryptionError> {
        if self.is_complete() {
            return Ok(true);
        }
        if self.count_outdated()? > 0 {
            return Ok(false);
        }

        // Make the removal of the old files durable before their key is deleted. Otherwise a power
        // loss could bring back files that can't be decrypted.
        for subdir in data_subdirs(&self.dir)? {
            self.dir.disk().sync_dir(&subdir).map_err(io_error("sync", &subdir))?;
        }

        match &self.operator_keys.current {
            Some(operator_key) => self.finish_encrypting(operator_key)?,
            None => self.finish_decrypting()?,
        }

        self.is_complete.store(true, Ordering::Release);
        Ok(true)
    }

    /// Keeps only the newest data key, and marks the directory as fully encrypted.
    fn finish_encrypting(&self, operator_key: &Passphrase) -> Result<(), EncryptionError> {
        let file = KeysFile { keys: self.keyring.keys[..1].to_vec(), is_fully_encrypted: true };
        let salt: [u8; 32] = self.keyring.random.next_bytes();
        file.write(&self.dir, operator_key, self.operator_keys.cost, salt)?;
        self.keyring.refuse_plaintext();
        Ok(())
    }

    /// Marks the directory as unencrypted, and removes `KEYS`, which no file needs any more.
    fn finish_decrypting(&self) -> Result<(), EncryptionError> {
        self.dir.set_encrypted(false)?;

        let path = self.dir.path().join(KEYS);
        let disk = self.dir.disk();
        let _guard = self.dir.write_guard().map_err(io_error("remove", &path))?;
        disk.remove(&path).map_err(io_error("remove", &path))?;
        disk.sync_dir(self.dir.path()).map_err(io_error("sync", self.dir.path()))
    }

    /// Counts the outdated files, and stores the count for [`Self::outdated`]. The history of
    /// logins counts as one file.
    fn count_outdated(&self) -> Result<usize, EncryptionError> {
        let mut outdated_file_count = usize::from(self.history_is_outdated()?);
        for subdir in data_subdirs(&self.dir)? {
            let files = outdated_files(self.dir.disk().as_ref(), &subdir, &self.keyring);
            outdated_file_count += files.map_err(io_error("read", &subdir))?.len();
        }
        self.outdated_file_count.store(outdated_file_count, Ordering::Release);
        Ok(outdated_file_count)
    }

    /// Returns whether the history of logins still uses the previous encryption. The history has
    /// its own key, and re-encrypts itself.
    fn history_is_outdated(&self) -> Result<bool, EncryptionError> {
        let disk = self.dir.disk().as_ref();
        let logins_dir = self.dir.path().join(LOGINS);
        // Check `LOGINS_KEY` before `LOGINS_REKEYING`. A key rotation creates `LOGINS_REKEYING`
        // first, and then replaces `LOGINS_KEY`. Checks in the opposite order could miss a rotation
        // that starts between them.
        let check_history_key = || -> io::Result<bool> {
            Ok(is_outdated(disk, &logins_dir.join(LOGINS_KEY), &self.keyring)?
                || disk.exists(&logins_dir.join(LOGINS_REKEYING))?)
        };
        check_history_key().map_err(io_error("read", &logins_dir))
    }
}
