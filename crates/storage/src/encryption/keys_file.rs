//! The `KEYS` file: a directory's data keys, encrypted with the operator's key.
//!
//! ```text
//!   version (1 byte) ‖ data keys (32 bytes each), newest first ‖ optional proof (32 bytes)
//! ```
//!
//! The *proof* is a marker that is added once all files of the directory are encrypted. It is
//! derived from a data key, and nobody can add or remove it without the operator's key.

use std::sync::Arc;

use zeroize::Zeroizing;

use super::OperatorKeys;
use super::error::{EncryptionError, io_error};
use super::keyring::DataKey;
use crate::data_dir::DataDir;
use crate::data_dir::files::KEYS;
use crate::disk::{DiskFile as _, tmp_path};
use crate::encrypted_backup::{
    DecryptingReader, EncryptedFileError, EncryptingWriter, Passphrase, ScryptCost,
};

/// The format version, stored as the first plaintext byte.
const VERSION: u8 = 1;
const KEY_BYTES: usize = 32;

/// The content of `KEYS`.
pub(super) struct KeysFile {
    /// The data keys, newest first. Never empty.
    pub(super) keys: Vec<DataKey>,
    /// Whether all files had been encrypted when `KEYS` was written. If so, a plaintext file in the
    /// directory can't come from the node, and may be forged.
    pub(super) is_fully_encrypted: bool,
}

impl KeysFile {
    /// Reads and decrypts `KEYS`. Returns its content and the operator key that decrypted it, or
    /// `None` if the directory is not encrypted.
    pub(super) fn read<'o>(
        dir: &DataDir,
        operator_keys: &'o OperatorKeys,
    ) -> Result<Option<(Self, &'o Arc<Passphrase>)>, EncryptionError> {
        let path = dir.path().join(KEYS);
        if !dir.disk().exists(&path).map_err(io_error("look for", &path))? {
            return if dir.is_encrypted() {
                Err(EncryptionError::Lost { file: path })
            } else {
                Ok(None)
            };
        }
        if operator_keys.all().next().is_none() {
            return Err(EncryptionError::NoKey { dir: dir.path().to_owned() });
        }

        // Try each configured key in turn.
        let file = dir.disk().open_to_read(&path).map_err(io_error("open", &path))?;
        for key in operator_keys.all() {
            let reader = DecryptingReader::open(Arc::clone(&file), key);
            let content = match reader.and_then(|reader| Ok(reader.read_all()?)) {
                Ok(content) => Zeroizing::new(content),
                Err(EncryptedFileError::Passphrase) => continue,
                Err(EncryptedFileError::Io(source)) => return Err(io_error("read", &path)(source)),
                Err(source) => return Err(EncryptionError::Damaged { file: path, source }),
            };

            // The file was decrypted and authenticated, so it is not corrupt. If it can't be
            // decoded, a newer release must have written it.
            let Some(keys_file) = Self::decode(&content) else {
                let source = EncryptedFileError::Newer { version: u16::from(VERSION) + 1 };
                return Err(EncryptionError::Damaged { file: path, source });
            };
            return Ok(Some((keys_file, key)));
        }
        Err(EncryptionError::WrongKey { file: path })
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let (version, keys) = content.split_first()?;
        let (keys, rest) = keys.as_chunks::<KEY_BYTES>();
        if *version != VERSION || !rest.is_empty() {
            return None;
        }
        let (last_entry, earlier_entries) = keys.split_last()?;

        // The last entry is either the oldest data key, or the marker of a fully encrypted
        // directory. The marker is normally derived from the newest key. Try all keys anyway,
        // because release 0.2.0 may have added a newer key without updating the marker.
        let is_fully_encrypted = earlier_entries
            .iter()
            .any(|key| DataKey::new(*key).fully_encrypted_marker().secret() == last_entry);
        let keys = if is_fully_encrypted { earlier_entries } else { keys };
        Some(Self { keys: keys.iter().copied().map(DataKey::new).collect(), is_fully_encrypted })
    }

    /// Replaces the file, durably and atomically. `salt` must be random.
    pub(super) fn write(
        &self,
        dir: &DataDir,
        wrapping_key: &Passphrase,
        cost: ScryptCost,
        salt: [u8; 32],
    ) -> Result<(), EncryptionError> {
        let mut content = Zeroizing::new(vec![VERSION]);
        for key in &self.keys {
            content.extend_from_slice(key.secret());
        }
        if self.is_fully_encrypted
            && let Some(newest_key) = self.keys.first()
        {
            content.extend_from_slice(newest_key.fully_encrypted_marker().secret());
        }

        let path = dir.path().join(KEYS);
        let disk = dir.disk();
        let write = || {
            let _guard = dir.write_guard()?;
            let tmp = tmp_path(&path);
            let file = disk.open_or_create(&tmp)?;
            file.set_len(0)?;
            let mut writer = EncryptingWriter::begin(Arc::clone(&file), wrapping_key, salt, cost)?;
            writer.write(&content)?;
            writer.finish()?;
            file.sync()?;
            disk.rename(&tmp, &path)?;
            disk.sync_dir(dir.path())
        };
        write().map_err(io_error("write", &path))
    }
}
