//! Encryption at rest for all user data on a node, with a key that the operator provides.
//!
//! This is envelope encryption. The operator's key encrypts only the file `<data>/KEYS`, in the
//! format of `encrypted_backup`. That file holds the *data keys*, newest first. Each log segment,
//! snapshot (base) file and incremental (redo) file has its own key, derived from a data key.
//!
//! [`open`] returns an [`EncryptedDisk`] for the log and the state. Plaintext files and files under
//! an earlier data key remain readable until they are replaced: at startup the log switches to a
//! new segment, and the node writes a new base file. [`open`] itself rewrites `AUDIT`, the key of
//! the audit log, after `KEYS` is written. `STAMP`, `LIVES`, `INIT`, `OWNER` and marker files stay
//! in plaintext: they contain only node ids and addresses.
//!
//! An attacker with write access to the disk can forge plaintext files. So once all files are
//! encrypted, the node adds a marker to `KEYS`, called the *proof*, and refuses plaintext files
//! from then on. The attacker can also remove `KEYS`, which makes the directory look as if
//! encryption were just being enabled. Only [`OperatorKeys::required`] protects against that.
//!
//! # What a crash leaves, step by step
//!
//! | encryption is turned on | a crash after it leaves | the next start |
//! |---|---|---|
//! | `KEYS` is written, with a new data key | only plaintext files | continues |
//! | `STAMP` gets [format 3](crate::data_dir::ENCRYPTED_FORMAT) | plaintext files | continues |
//! | new files are encrypted, old ones removed | files of both kinds | continues |
//! | `KEYS` is written with the proof | old or new `KEYS` | continues |
//!
//! | the operator's key is rotated | a crash after it leaves | the next start |
//! |---|---|---|
//! | `KEYS` gets the new key and one more data key | `KEYS` under either key | needs both |
//! | new files use the new data key, old ones are removed | mixed files | needs the new key |
//! | `KEYS` is written without the earlier data keys | old or new `KEYS` | needs the new key |
//!
//! | encryption is turned off | a crash after it leaves | the next start |
//! |---|---|---|
//! | `KEYS` is written without the proof | old or new `KEYS` | needs the key |
//! | new files are plaintext, old ones are removed | files of both kinds | needs the key |
//! | `STAMP` gets format 2 | `KEYS`, which nothing needs | removes it, with the key |
//! | `KEYS` is removed | a plaintext directory | needs no key |
//!
//! A restart therefore never needs a key that the previous start lacked, and never fails because of
//! a crash.

mod change;
mod encrypted_disk;
mod error;
mod files;
mod keyring;
mod keys_file;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use zeroize::Zeroizing;

use crate::data_dir::DataDir;
use crate::data_dir::files::AUDIT;
use crate::disk::{self, Disk};
use crate::encrypted_backup::{Passphrase, ScryptCost};
pub use change::EncryptionMigration;
pub use encrypted_disk::EncryptedDisk;
pub use error::EncryptionError;
use error::io_error;
pub use files::find_plaintext_file;
pub(crate) use files::outdated_files;
pub use keyring::Keyring;
use keyring::{DataKey, KeyRng};
pub(crate) use keyring::{
    FILE_HEADER_BYTES, FileCipher, FileId, SEAL_BYTES, finish_header, parse_file_id,
};
use keys_file::KeysFile;

/// The keys that the operator has configured for a data directory.
#[derive(Debug, Clone)]
pub struct OperatorKeys {
    /// The key that protects new files; `None` to write them in plaintext.
    pub current: Option<Arc<Passphrase>>,
    /// The keys that were used before `current`. The first start after a key rotation still needs
    /// the previous key.
    pub earlier: Vec<Arc<Passphrase>>,
    /// Refuse plaintext files, even if the directory claims to be unencrypted. Requires `current`.
    pub required: bool,
    /// The scrypt cost parameter, which determines how expensive it is to try a key on the `KEYS`
    /// file.
    pub cost: ScryptCost,
}

impl Default for OperatorKeys {
    /// Returns a configuration without keys. The scrypt cost is moderate (16 MiB), because operator
    /// keys should be random. scrypt is only a safeguard that slows down the guessing of a weak
    /// key.
    fn default() -> Self {
        Self { current: None, earlier: Vec::new(), required: false, cost: ScryptCost(14) }
    }
}

impl OperatorKeys {
    /// Returns all keys, starting with the current one.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Passphrase>> {
        self.current.iter().chain(&self.earlier)
    }
}

/// A source of random seeds.
pub type SeedSource<'d> = &'d dyn Fn() -> io::Result<[u8; 32]>;

/// Returns the disk through which the log and the state must access `dir`. If the configured keys
/// in `operator_keys` differ from the directory's current encryption, this also starts to encrypt
/// the directory, to rotate its keys, or to decrypt it.
///
/// # Errors
/// Returns an [`EncryptionError`] whose message describes the remedy.
pub fn open(
    dir: &Arc<DataDir>,
    operator_keys: &OperatorKeys,
    seed: SeedSource<'_>,
) -> Result<Arc<dyn Disk>, EncryptionError> {
    let (stored_keys_file, decrypting_key) = KeysFile::read(dir, operator_keys)?.unzip();
    let was_fully_encrypted = stored_keys_file.as_ref().is_some_and(|file| file.is_fully_encrypted);
    let plaintext_file = check_plaintext_files(dir, operator_keys, was_fully_encrypted)?;

    // Choose the operator key that encrypts the `KEYS` file, which is normally the current key.
    // While encryption is being turned off, there is no current key, so use the key that has just
    // decrypted the file. If there is neither, the directory stays unencrypted.
    let Some(wrapping_key) = operator_keys.current.as_ref().or(decrypting_key) else {
        return Ok(Arc::clone(dir.disk()));
    };

    let encrypts = operator_keys.current.is_some();
    if encrypts && let Some(file) = &plaintext_file {
        tracing::warn!(
            file = %file.display(),
            "files that are not encrypted are read, which is right only while encryption is being \
             turned on: set encryption_required afterwards"
        );
    }

    // Update the `KEYS` file. Generate a new data key if there is none yet, or if the operator's
    // key has changed. An empty directory counts as fully encrypted from the start.
    let is_empty = stored_keys_file.is_none()
        && plaintext_file.is_none()
        && files::data_subdirs(dir)?.is_empty();
    // The operator's key has changed if one of the earlier keys decrypted `KEYS`.
    let needs_new_data_key = decrypting_key.is_none_or(|key| !Arc::ptr_eq(key, wrapping_key));
    let keys = stored_keys_file.map_or_else(Vec::new, |file| file.keys);
    let mut keys_file =
        KeysFile { keys, is_fully_encrypted: encrypts && (was_fully_encrypted || is_empty) };
    let random = seeded_random(seed)?;
    if needs_new_data_key {
        keys_file.keys.insert(0, DataKey::new(random.next_bytes()));
    }
    if needs_new_data_key || keys_file.is_fully_encrypted != was_fully_encrypted {
        keys_file.write(dir, wrapping_key, operator_keys.cost, random.next_bytes())?;
    }
    if encrypts {
        dir.set_encrypted(true)?;
    }

    // `KEYS` needs no later rewrite if it has the proof, and no earlier data key to drop.
    let keys_are_final = keys_file.is_fully_encrypted && keys_file.keys.len() == 1;
    let keyring = Arc::new(Keyring::new(keys_file.keys, encrypts, random));
    if refuses_plaintext(operator_keys, was_fully_encrypted || is_empty) {
        keyring.refuse_plaintext();
    }
    let migration = EncryptionMigration::begin(
        Arc::clone(dir),
        operator_keys.clone(),
        Arc::clone(&keyring),
        keys_are_final,
    )?;
    let disk = EncryptedDisk::new(Arc::clone(dir.disk()), keyring).with_change(migration);

    // Rewrite the `AUDIT` file with the current encryption now. Unlike log and state files, it is
    // never replaced in normal operation.
    let audit_path = dir.path().join(AUDIT);
    if let Err(error) = replace_outdated(&disk, &audit_path) {
        check_audit_key(dir, &disk)?;
        return Err(io_error("encrypt", &audit_path)(error));
    }
    Ok(Arc::new(disk))
}

/// Checks that [`open`] would accept `dir` with these keys, and that they decrypt the Raft log and
/// the key of the audit log. Changes nothing.
///
/// # Errors
/// Returns an [`EncryptionError`] whose message describes the remedy.
pub fn check(dir: &DataDir, operator_keys: &OperatorKeys) -> Result<(), EncryptionError> {
    // Only writes use the seed.
    let disk = open_copies(dir, operator_keys, &|| Ok(Default::default()))?;
    if let Some(encrypted) = disk.encryption()
        && let Some(segment) = files::find_segment_without_key(dir, encrypted.keyring())
    {
        let message = "KEYS lacks its key: put back this node's own, newest KEYS";
        return Err(io_error("decrypt", &segment)(io::Error::other(message)));
    }
    check_audit_key(dir, disk.as_ref())
}

/// Checks that `disk` decrypts the key of the audit log, if `dir` has one.
///
/// # Errors
/// Returns an [`EncryptionError`] whose message describes the remedy.
pub fn check_audit_key(dir: &DataDir, disk: &dyn Disk) -> Result<(), EncryptionError> {
    let audit_path = dir.path().join(AUDIT);
    match disk.open_to_read(&audit_path).and_then(|file| file.read_all().map(Zeroizing::new)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let message = format!("{error}; without this file, the audit log begins a new chain");
            Err(io_error("read", &audit_path)(io::Error::new(error.kind(), message)))
        }
        _ => Ok(()),
    }
}

/// Returns whether plaintext files must be refused. Turning encryption off allows them again.
fn refuses_plaintext(operator: &OperatorKeys, is_fully_encrypted: bool) -> bool {
    operator.required || (is_fully_encrypted && operator.current.is_some())
}

/// Looks for a plaintext file in the directory. Returns its path if plaintext is allowed, and fails
/// if it is not.
///
/// Call this before anything changes the directory. The code that opens the log and the state would
/// mistake forbidden plaintext files for corrupt files, and remove some of them.
fn check_plaintext_files(
    dir: &DataDir,
    operator_keys: &OperatorKeys,
    is_fully_encrypted: bool,
) -> Result<Option<PathBuf>, EncryptionError> {
    let Some(file) = find_plaintext_file(dir)? else { return Ok(None) };
    if !refuses_plaintext(operator_keys, is_fully_encrypted) {
        return Ok(Some(file));
    }
    if is_fully_encrypted {
        Err(EncryptionError::Clear { file })
    } else {
        Err(EncryptionError::Required { file })
    }
}

/// Rewrites a small file with the current encryption, unless it already uses that encryption. Log
/// and state files don't need this, because normal operation replaces them over time.
fn replace_outdated(disk: &EncryptedDisk, path: &Path) -> io::Result<()> {
    if !disk.is_outdated(path)? {
        return Ok(());
    }
    let content = Zeroizing::new(disk.open(path)?.read_all()?);
    disk::replace(disk, path, &content)
}

/// Returns a disk that encrypts and decrypts with the data keys of `dir`. Use it to read and change
/// copies of that directory's log and state. Unlike [`open`], this changes nothing in `dir`.
///
/// # Errors
/// Returns an [`EncryptionError`] whose message describes the remedy.
pub fn open_copies(
    dir: &DataDir,
    operator_keys: &OperatorKeys,
    seed: SeedSource<'_>,
) -> Result<Arc<dyn Disk>, EncryptionError> {
    let inner = Arc::clone(dir.disk());
    let stored_keys_file = KeysFile::read(dir, operator_keys)?.map(|(file, _)| file);
    let is_fully_encrypted = stored_keys_file.as_ref().is_some_and(|file| file.is_fully_encrypted);
    check_plaintext_files(dir, operator_keys, is_fully_encrypted)?;

    if stored_keys_file.is_none() && !operator_keys.required {
        return Ok(inner);
    }

    let keys = stored_keys_file.map_or_else(Vec::new, |file| file.keys);
    let encrypts_new_files = true;
    let keyring = Keyring::new(keys, encrypts_new_files, seeded_random(seed)?);
    if refuses_plaintext(operator_keys, is_fully_encrypted) {
        keyring.refuse_plaintext();
    }
    Ok(Arc::new(EncryptedDisk::new(inner, Arc::new(keyring))))
}

fn seeded_random(seed: SeedSource<'_>) -> Result<KeyRng, EncryptionError> {
    seed().map(KeyRng::new).map_err(io_error("draw", Path::new("a random number")))
}
