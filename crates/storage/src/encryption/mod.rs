//! Encryption of everything that a node stores about users, with a key from its operator.
//!
//! ```text
//!   operator's key ──► <data>/KEYS: the data keys, the newest first  (as in `encrypted_backup`)
//!                           └─► a key for each file: log segments, bases, redo files, …
//! ```
//!
//! [`open`] returns the disk for log and state, an [`EncryptedDisk`]. Files in clear, or under an
//! earlier data key, are read as they are. They go as log and state replace their files: at the
//! start the log continues in a new segment, and the node writes a new base. [`open`] itself
//! replaces `AUDIT`, the key of the audit log, after `KEYS` is written. `STAMP`, `LIVES`,
//! `INIT`, `OWNER` and markers stay in clear: they contain ids and addresses of nodes.
//!
//! # What a crash leaves, step by step
//!
//! | a new directory, or one in clear, gets a key | a crash after it leaves | the next start |
//! |---|---|---|
//! | `KEYS` is written, with a new data key | nothing else that is new | continues |
//! | `STAMP` gets [format 3](crate::data_dir::ENCRYPTED_FORMAT) | the same | continues |
//! | new files are encrypted, old ones removed | files of both kinds | continues |
//!
//! | another key takes the place of the operator's | a crash after it leaves | the next start |
//! |---|---|---|
//! | `KEYS` is written under it, with one more data key | `KEYS` under either key | needs both |
//! | new files are encrypted with that, old ones removed | files of both | needs the new one |
//! | `KEYS` is written without the earlier data keys | either `KEYS` | needs the new one |
//!
//! | encryption is turned off | a crash after it leaves | the next start |
//! |---|---|---|
//! | new files are in clear, old ones are removed | files of both kinds | needs the key |
//! | `STAMP` gets its usual format | `KEYS`, which nothing needs | removes it, with the key |
//! | `KEYS` is removed | a directory in clear | needs no key |
//!
//! So no start needs a key that the one before did not have, and none fails because of a crash.

mod encrypted_disk;
mod keyring;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fmt, io};

use zeroize::Zeroizing;

use crate::data_dir::{AUDIT, DataDir, DataDirError, KEYS};
use crate::disk::{self, Disk, DiskFile as _, tmp_path};
use crate::encrypted_backup::{Cost, Passphrase, SealedError, SealedFile, SealedWriter};
pub use encrypted_disk::EncryptedDisk;
pub use keyring::Keyring;
use keyring::{DataKey, Random};
pub(crate) use keyring::{FileCipher, FileId, HEAD_BYTES, SEAL_BYTES, finish_head, id_of};

/// First byte of its content.
const VERSION: u8 = 1;
const KEY_BYTES: usize = 32;

/// The keys that an operator gives for a data directory.
#[derive(Debug, Clone)]
pub struct OperatorKeys {
    /// Protects what is written from now on; `None`: that stays in clear.
    pub current: Option<Arc<Passphrase>>,
    /// Earlier keys. The first start after a change still needs the last one.
    pub earlier: Vec<Arc<Passphrase>>,
    /// What it costs to try a key.
    pub cost: Cost,
}

impl Default for OperatorKeys {
    /// None. Keys are random, and 16 MiB of memory slow down who guesses one that isn't.
    fn default() -> Self {
        Self { current: None, earlier: Vec::new(), cost: Cost(14) }
    }
}

impl OperatorKeys {
    /// All of them, the current one first.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Passphrase>> {
        self.current.iter().chain(&self.earlier)
    }
}

/// Why the files of a directory can't be decrypted or encrypted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncryptionError {
    /// The directory is encrypted, and there is no key.
    #[error(
        "{} is encrypted, and no key was given: name its key in encryption_keys, for example \
         \"file:/etc/jeton/disk.key\"",
        dir.display()
    )]
    NoKey {
        /// The data directory.
        dir: PathBuf,
    },
    /// No given key is the right one.
    #[error(
        "no key in encryption_keys opens {}: it was written with another one. Add that one at the \
         end of the list; if it is lost, replace this node by a new one with an empty directory",
        file.display()
    )]
    WrongKey {
        /// The file with the data keys.
        file: PathBuf,
    },
    /// The data keys are gone.
    #[error(
        "{} is missing, without which nothing in this directory can be decrypted: put it back, or \
         replace this node by a new one with an empty directory",
        file.display()
    )]
    Lost {
        /// The file with the data keys.
        file: PathBuf,
    },
    /// The data keys can't be read.
    #[error(
        "{} can't be read, and nothing in this directory without it: put back a copy of this very \
         file, or replace this node by a new one with an empty directory",
        file.display()
    )]
    Damaged {
        /// The file with the data keys.
        file: PathBuf,
        /// What is wrong with it.
        source: SealedError,
    },
    /// The stamp can't be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// An operation on the disk failed.
    #[error("can't {what} {}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl EncryptionError {
    /// Whether another key, or one at all, would help.
    #[must_use]
    pub fn is_about_the_key(&self) -> bool {
        matches!(self, Self::NoKey { .. } | Self::WrongKey { .. })
    }
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> EncryptionError {
    let path = path.to_owned();
    move |source| EncryptionError::Io { what, path, source }
}

/// Draws random bytes.
pub type Draw<'d> = &'d dyn Fn() -> io::Result<[u8; 32]>;

/// Returns the disk for the log and the state in `dir`. This begins to encrypt the directory, to
/// replace its keys, or to write it in clear, as `operator` wants.
///
/// # Errors
/// [`EncryptionError`] says what to do.
pub fn open(
    dir: &Arc<DataDir>,
    operator: &OperatorKeys,
    seed: Draw<'_>,
) -> Result<Arc<dyn Disk>, EncryptionError> {
    let found = read_keys(dir, operator)?;
    if found.is_none() && operator.current.is_none() {
        return Ok(Arc::clone(dir.disk()));
    }
    let random = random(seed)?;
    let new_key = || DataKey::new(random.draw());
    let (keys, new) = match (found, &operator.current) {
        (None, _) => (vec![new_key()], true),
        (Some((mut keys, false)), Some(_)) => {
            keys.insert(0, new_key());
            (keys, true)
        }
        (Some((keys, _)), _) => (keys, false),
    };
    let keyring = Arc::new(Keyring::new(keys, operator.current.is_some(), random));
    let change = Change {
        dir: Arc::clone(dir),
        operator: operator.clone(),
        keyring: Arc::clone(&keyring),
        outdated: AtomicUsize::new(0),
        is_complete: AtomicBool::new(false),
    };
    if new {
        change.write_keys(&keyring.keys)?;
    }
    if keyring.encrypts {
        dir.set_encrypted(true)?;
    }
    let outdated = change.count()?;
    let is_complete = outdated == 0 && keyring.encrypts && keyring.keys.len() == 1;
    change.is_complete.store(is_complete, Ordering::Release);
    let disk = EncryptedDisk::new(Arc::clone(dir.disk()), keyring).with_change(change);
    let audit = dir.path().join(AUDIT);
    replace_outdated(&disk, &audit).map_err(io_error("encrypt", &audit))?;
    Ok(Arc::new(disk))
}

/// Encrypts a small file as new ones are, if it exists and is not. No store does that for it.
fn replace_outdated(disk: &EncryptedDisk, path: &Path) -> io::Result<()> {
    if !disk.exists(path)? || !is_outdated(disk.below(), path, disk.keyring())? {
        return Ok(());
    }
    let content = Zeroizing::new(disk.open(path)?.read_all()?);
    disk::replace(disk, path, &content)
}

/// Returns a disk on which copies of the log and the state in `dir` can be read and changed.
/// Changes nothing in `dir`.
///
/// # Errors
/// [`EncryptionError`] says what to do.
pub fn open_copies(
    dir: &DataDir,
    operator: &OperatorKeys,
    seed: Draw<'_>,
) -> Result<Arc<dyn Disk>, EncryptionError> {
    let below = Arc::clone(dir.disk());
    let Some((keys, _)) = read_keys(dir, operator)? else { return Ok(below) };
    let keyring = Keyring::new(keys, true, random(seed)?);
    Ok(Arc::new(EncryptedDisk::new(below, Arc::new(keyring))))
}

fn random(seed: Draw<'_>) -> Result<Random, EncryptionError> {
    seed().map(Random::new).map_err(io_error("draw", Path::new("a random number")))
}

/// Reads the data keys, if there are any, and whether the operator's current key protects them.
fn read_keys(
    dir: &DataDir,
    operator: &OperatorKeys,
) -> Result<Option<(Vec<DataKey>, bool)>, EncryptionError> {
    let path = dir.path().join(KEYS);
    if !dir.disk().exists(&path).map_err(io_error("look for", &path))? {
        return match dir.is_encrypted() {
            true => Err(EncryptionError::Lost { file: path }),
            false => Ok(None),
        };
    }
    if operator.all().next().is_none() {
        return Err(EncryptionError::NoKey { dir: dir.path().to_owned() });
    }
    let file = dir.disk().open_to_read(&path).map_err(io_error("open", &path))?;
    for key in operator.all() {
        match SealedFile::open(Arc::clone(&file), key).and_then(|file| Ok(file.read_all()?)) {
            Ok(content) => {
                let keys = decode(&Zeroizing::new(content));
                let newer = || EncryptionError::Damaged {
                    file: path.clone(),
                    source: SealedError::Newer { version: u16::from(VERSION) + 1 },
                };
                let is_current = operator.current.as_ref().is_some_and(|it| Arc::ptr_eq(it, key));
                return Ok(Some((keys.ok_or_else(newer)?, is_current)));
            }
            Err(SealedError::Passphrase) => {}
            Err(SealedError::Io(source)) => return Err(io_error("read", &path)(source)),
            Err(source) => return Err(EncryptionError::Damaged { file: path, source }),
        }
    }
    Err(EncryptionError::WrongKey { file: path })
}

fn decode(content: &[u8]) -> Option<Vec<DataKey>> {
    let (version, keys) = content.split_first()?;
    let (keys, rest) = keys.as_chunks::<KEY_BYTES>();
    let is_known = *version == VERSION && rest.is_empty() && !keys.is_empty();
    is_known.then(|| keys.iter().copied().map(DataKey::new).collect())
}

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
        for part in self.parts()? {
            self.dir.disk().sync_dir(&part).map_err(io_error("sync", &part))?;
        }
        if self.keyring.encrypts {
            self.write_keys(&self.keyring.keys[..1])?;
        } else {
            self.dir.set_encrypted(false)?;
            let (path, disk) = (self.dir.path().join(KEYS), self.dir.disk());
            let _held = self.dir.hold().map_err(io_error("remove", &path))?;
            disk.remove(&path).map_err(io_error("remove", &path))?;
            disk.sync_dir(self.dir.path()).map_err(io_error("sync", self.dir.path()))?;
        }
        self.is_complete.store(true, Ordering::Release);
        Ok(true)
    }

    fn count(&self) -> Result<usize, EncryptionError> {
        let mut outdated = 0;
        for part in self.parts()? {
            let files = outdated_files(self.dir.disk().as_ref(), &part, &self.keyring);
            outdated += files.map_err(io_error("read", &part))?.len();
        }
        self.outdated.store(outdated, Ordering::Release);
        Ok(outdated)
    }

    /// The directories with encrypted files, if they exist.
    fn parts(&self) -> Result<Vec<PathBuf>, EncryptionError> {
        let mut parts = Vec::new();
        for part in ["log", "state"].map(|part| self.dir.path().join(part)) {
            if self.dir.disk().exists(&part).map_err(io_error("look for", &part))? {
                parts.push(part);
            }
        }
        Ok(parts)
    }

    /// Replaces the file with the data keys, durably and atomically.
    fn write_keys(&self, keys: &[DataKey]) -> Result<(), EncryptionError> {
        let Some(operator) = &self.operator.current else { return Ok(()) };
        let mut content = Zeroizing::new(vec![VERSION]);
        keys.iter().for_each(|key| content.extend_from_slice(key.secret()));
        let (dir, disk) = (self.dir.path(), self.dir.disk());
        let path = dir.join(KEYS);
        let write = || {
            let _held = self.dir.hold()?;
            let tmp = tmp_path(&path);
            let file = disk.open_or_create(&tmp)?;
            file.set_len(0)?;
            let (salt, cost) = (self.keyring.random.draw(), self.operator.cost);
            let mut writer = SealedWriter::begin(Arc::clone(&file), operator, salt, cost)?;
            writer.write(&content)?;
            writer.finish()?;
            file.sync()?;
            disk.rename(&tmp, &path)?;
            disk.sync_dir(dir)
        };
        write().map_err(io_error("write", &path))
    }
}

/// The files in a part of a data directory that are not encrypted as new ones are.
pub(crate) fn outdated_files(
    below: &dyn Disk,
    part: &Path,
    keyring: &Keyring,
) -> io::Result<Vec<PathBuf>> {
    const PREFIXES: [&str; 5] = ["log-", "base-", "redo-", "incoming-", "rows-"];
    let mut outdated = Vec::new();
    for name in below.list(part)? {
        let is_data = PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || [".part", ".tmp"].iter().any(|suffix| name.ends_with(suffix));
        if is_data && is_outdated(below, &part.join(&name), keyring)? {
            outdated.push(part.join(name));
        }
    }
    Ok(outdated)
}

fn is_outdated(below: &dyn Disk, path: &Path, keyring: &Keyring) -> io::Result<bool> {
    // Rows of early releases are a directory. The state takes them over when it opens.
    if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"rows-")) {
        return Ok(keyring.encrypts);
    }
    let file = match below.open_to_read(path) {
        // It was removed meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    };
    let mut head = [0; HEAD_BYTES];
    match file.read_at(&mut head, 0)? {
        0 => Ok(false),
        // A shorter file gives no id, and is in clear.
        _ => Ok(keyring.is_outdated(id_of(&head).as_ref())),
    }
}
