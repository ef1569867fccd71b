//! Reads and writes backup files, either in plaintext or encrypted with a passphrase.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jeton_storage::disk::{Disk, DiskFile, RealDisk};
use jeton_storage::encrypted_backup::{
    self, ChangeKey, DecryptingReader, EncryptedFileError, EncryptingWriter, HEADER_BYTES, KeyId,
    Passphrase, ScryptCost,
};
use jeton_storage::state::{BackupReader, publish_backup};

use super::{
    OfflineError, OperatorKeys, ReceivedBackup, VerifiedBackup, io_error, random, verify, with_keys,
};

/// A backup that can be read from its beginning, as often as needed.
pub(super) struct BackupInput {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    /// Length of the file.
    pub(super) bytes: u64,
    pub(super) encrypted: bool,
    pub(super) key: Option<KeyId>,
}

impl BackupInput {
    /// Opens a backup. If a passphrase is given, a plaintext file is rejected, because an attacker
    /// could have put it in place of the encrypted backup.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        passphrase: Option<&Passphrase>,
    ) -> Result<Self, OfflineError> {
        let file = disk.open_to_read(path).map_err(io_error("open", path))?;
        let bytes = file.len().map_err(io_error("read", path))?;

        let mut prefix = vec![0; bytes.min(HEADER_BYTES as u64) as usize];
        file.read_exact_at(&mut prefix, 0).map_err(io_error("read", path))?;
        let encrypted = encrypted_backup::has_encryption_magic(&prefix);
        let key = KeyId::from_header(&prefix);

        let file = match (encrypted, passphrase) {
            (false, None) => file,
            (true, Some(passphrase)) => {
                let reader_result = DecryptingReader::open(file, passphrase);
                let path = path.to_owned();
                Arc::new(reader_result.map_err(|source| match (source, key) {
                    (EncryptedFileError::Passphrase, Some(key)) => {
                        OfflineError::WrongKey { path, key }
                    }
                    (source, _) => OfflineError::Sealed { path, source },
                })?)
            }
            (true, None) => return Err(OfflineError::Encrypted { path: path.to_owned(), key }),
            (false, Some(_)) => return Err(OfflineError::NotEncrypted(path.to_owned())),
        };

        Ok(Self { path: path.to_owned(), file, bytes, encrypted, key })
    }

    /// Returns a new reader that starts at the beginning of the backup.
    pub(super) fn open_reader(&self) -> Result<BackupReader, OfflineError> {
        BackupReader::from_file(Arc::clone(&self.file), &self.path).map_err(OfflineError::File)
    }
}

/// The secret that encrypts a backup.
#[derive(Clone, Copy)]
pub enum BackupSecret<'a> {
    /// A passphrase, which a person may have chosen.
    Passphrase(&'a Passphrase),
    /// A node's encryption key. The backup records the key's id.
    NodeKey(&'a Passphrase),
}

impl<'a> BackupSecret<'a> {
    /// Derives a key for any number of change files. This blocks for some tenths of a second.
    ///
    /// # Errors
    /// Fails if the system has no random numbers.
    pub fn change_key(self) -> Result<ChangeKey, OfflineError> {
        let (key, salt, cost) = self.scrypt_inputs()?;
        ChangeKey::derive(key, salt, cost).map_err(io_error("derive", Path::new("a key")))
    }

    /// Returns the key, a new salt, and the cost.
    fn scrypt_inputs(self) -> Result<(&'a Passphrase, [u8; 32], ScryptCost), OfflineError> {
        match self {
            Self::Passphrase(passphrase) => Ok((passphrase, random()?, ScryptCost::default())),
            Self::NodeKey(key) => {
                // The salt contains the key's id, so that a reader can find out which key it needs.
                let id = KeyId::from_key(key).map_err(io_error("derive", Path::new("a key")))?;
                Ok((key, id.into_salt(random()?), OperatorKeys::default().cost))
            }
        }
    }
}

/// Writes a backup file sequentially. With a passphrase, no plaintext reaches the file.
pub(crate) struct BackupWriter {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    encryptor: Option<EncryptingWriter>,
    /// Bytes of the backup written so far.
    pub(crate) bytes: u64,
}

impl BackupWriter {
    /// Creates a writer for `file`. `path` is only used in error messages.
    pub(crate) fn new(
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        secret: Option<BackupSecret<'_>>,
    ) -> Result<Self, OfflineError> {
        let inputs = secret.map(BackupSecret::scrypt_inputs).transpose()?;
        let encryptor = inputs
            .map(|(key, salt, cost)| EncryptingWriter::begin(Arc::clone(&file), key, salt, cost));
        let encryptor = encryptor.transpose().map_err(io_error("write", &path))?;
        Ok(Self { path, file, encryptor, bytes: 0 })
    }

    /// Creates a writer for a change file. `path` is only used in error messages.
    pub(super) fn for_changes(
        path: &Path,
        file: Arc<dyn DiskFile>,
        key: Option<&ChangeKey>,
    ) -> Result<Self, OfflineError> {
        let salt = random()?;
        let encryptor =
            key.map(|key| EncryptingWriter::begin_changes(Arc::clone(&file), key, salt));
        let encryptor = encryptor.transpose().map_err(io_error("write", path))?;
        Ok(Self { path: path.to_owned(), file, encryptor, bytes: 0 })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), OfflineError> {
        let write_result = match &mut self.encryptor {
            None => self.file.write_at(bytes, self.bytes),
            Some(writer) => writer.write(bytes),
        };
        write_result.map_err(io_error("write", &self.path))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Writes the buffered data, and returns the file's path. Does not fsync.
    pub(crate) fn finish(self) -> Result<PathBuf, OfflineError> {
        if let Some(writer) = self.encryptor {
            writer.finish().map_err(io_error("write", &self.path))?;
        }
        Ok(self.path)
    }
}

/// A backup that is being written into a file. The file is called `FILE.partial` until it is
/// complete.
pub struct BackupDownload {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    writer: BackupWriter,
    passphrase: Option<Passphrase>,
}

impl BackupDownload {
    /// Creates the file. Replaces the unfinished file of an earlier attempt.
    ///
    /// # Errors
    /// Returns [`OfflineError::Exists`] if `path` exists, and [`OfflineError::Io`] if a file
    /// operation fails.
    pub fn create(path: &Path, passphrase: Option<Passphrase>) -> Result<Self, OfflineError> {
        let mut name = path.as_os_str().to_owned();
        name.push(".partial");
        let partial_path = PathBuf::from(name);
        if RealDisk.exists(path).map_err(io_error("look for", path))? {
            return Err(OfflineError::Exists(path.to_owned()));
        }

        // Don't reuse a leftover file: other users may have access to it, whereas a new file is
        // accessible only to its owner.
        if RealDisk.exists(&partial_path).map_err(io_error("look for", &partial_path))? {
            RealDisk.remove(&partial_path).map_err(io_error("remove", &partial_path))?;
        }

        let file = RealDisk.create_new(&partial_path).map_err(io_error("create", &partial_path))?;
        let secret = passphrase.as_ref().map(BackupSecret::Passphrase);
        let writer = BackupWriter::new(partial_path, Arc::clone(&file), secret)?;
        Ok(Self { path: path.to_owned(), file, writer, passphrase })
    }

    /// Appends bytes to the backup.
    ///
    /// # Errors
    /// [`OfflineError::Io`].
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), OfflineError> {
        self.writer.write(bytes)
    }

    /// Bytes of the backup written so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.writer.bytes
    }

    /// Fsyncs the file, verifies all of it, and renames it to its final name.
    ///
    /// # Errors
    /// Fails if the backup can't be verified, the final name is taken, or a file operation fails.
    /// The `.partial` file is not removed then.
    pub fn finish(self, keys: &OperatorKeys) -> Result<VerifiedBackup, OfflineError> {
        self.finish_if(keys, |verification| verification)
    }

    /// Like [`Self::finish`], but keeps a backup that needs a newer release, or a node's key that
    /// is not in `keys`.
    ///
    /// # Errors
    /// Fails if the backup is damaged, the final name is taken, or a file operation fails.
    pub fn keep(self, keys: &OperatorKeys) -> Result<ReceivedBackup, OfflineError> {
        let has_passphrase = self.passphrase.is_some();
        self.finish_if(keys, |verification| match verification {
            Err(OfflineError::Encrypted { .. }) => Ok(ReceivedBackup::MissingKey),
            Err(error) if !has_passphrase && error.is_wrong_passphrase() => {
                Ok(ReceivedBackup::MissingKey)
            }
            other => ReceivedBackup::from_verification(other),
        })
    }

    /// Gives the file its final name if `accept` accepts the result of its verification.
    fn finish_if<T>(
        self,
        keys: &OperatorKeys,
        accept: impl FnOnce(Result<VerifiedBackup, OfflineError>) -> Result<T, OfflineError>,
    ) -> Result<T, OfflineError> {
        let Self { path, file, writer, passphrase } = self;
        let partial_path = writer.finish()?;
        file.sync().map_err(io_error("sync", &partial_path))?;
        let accepted =
            accept(with_keys(passphrase.as_ref(), keys, |key| verify(&partial_path, key)))?;

        // Another process may have created the file during the download.
        if RealDisk.exists(&path).map_err(io_error("look for", &path))? {
            return Err(OfflineError::Exists(path));
        }
        publish_backup(&RealDisk, &partial_path, &path).map_err(OfflineError::File)?;
        Ok(accepted)
    }
}
