//! The keys that protect the login history on disk. The history stores its events in encrypted
//! blocks, with separate files for each day.
//!
//! The file `KEY` holds a random secret, from which two keys are derived:
//!
//! - The *name key* hashes the names of tenants and subjects.
//! - The *value key* encrypts the blocks.
//!
//! # Replacing the secret
//!
//! The secret is replaced whenever the disk's encryption keys change, so that an old copy of the
//! directory can't decrypt later events. The keys of the old secret are then *retired*.
//!
//! 1. Create the marker file `REKEYING`. While it exists, the change of the disk's keys counts as
//!    incomplete. After a crash, the node begins again.
//! 2. Write `KEY` with the new secret and the retired keys.
//! 3. Re-encrypt each day's blocks, which the compactor does. After a crash, it redoes all days.
//! 4. Write `KEY` with the retired value keys zeroed.
//! 5. Remove `REKEYING`. After a crash, the next start removes it.
//!
//! Blocks contain only the hashes of names, which can't be recomputed with a new key. A retired
//! name key is therefore kept until the last day that uses it has expired.
//!
//! # File format
//!
//! ```text
//! version 1:  secret (32 bytes)
//! version 2:  the byte 2, secret (32 bytes), one entry for each retired secret
//! entry:      name key (32 bytes), value key (32 bytes), last day (big-endian u64)
//! ```
//!
//! Release 0.2.0 reads only version 1. If it finds version 2, it removes the history and starts a
//! new one.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use jeton_core::ids::{SubjectId, TenantId};
use jeton_storage::data_dir::files::{LOGINS_KEY, LOGINS_REKEYING};
use jeton_storage::disk::{self, Disk};
use jeton_storage::history::Entry;
use zeroize::Zeroizing;

use super::block::SubjectHash;

const VERSION_2: u8 = 2;
const KEY_BYTES: usize = 32;
const RETIRED_KEYS_BYTES: usize = 2 * KEY_BYTES + size_of::<u64>();
/// What the file contains in place of a retired value key that has been discarded.
const DISCARDED_KEY: [u8; KEY_BYTES] = [0; KEY_BYTES];

type Key = Zeroizing<[u8; KEY_BYTES]>;

/// The keys with which the login history hashes tenants and subjects, and encrypts its blocks.
pub(super) struct HistoryKeys {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    secret: Key,
    name_key: hmac::Key,
    cipher: LessSafeKey,
    retired_keys: Vec<RetiredKeys>,
}

/// The keys derived from a secret that has been replaced.
struct RetiredKeys {
    name_key: Key,
    /// The encryption key, or `None` once no block needs it.
    value_key: Option<Key>,
    /// The last day whose stored events may contain tenant and subject hashes made with `name_key`.
    last_day: u64,
}

impl HistoryKeys {
    /// Generates and stores the key of an empty history.
    pub(super) fn create(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<Self> {
        disk.create_dir_all(dir)?;
        let history_keys = Self::new(disk, dir, random_key()?, Vec::new());
        history_keys.write()?;
        Ok(history_keys)
    }

    /// Reads the history's keys, and replaces them if the disk's encryption keys have changed.
    /// `days` contains the first and the last day of the stored history.
    pub(super) fn read(disk: &Arc<dyn Disk>, dir: &Path, days: (u64, u64)) -> io::Result<Self> {
        let (first_day, last_day) = days;
        let path = dir.join(LOGINS_KEY);
        let content = Zeroizing::new(disk.open(&path)?.read_all()?);
        let (secret, mut retired) = decode(&content).ok_or(io::ErrorKind::InvalidData)?;

        // Discard each retired key once no stored events are encrypted or hashed with it any more.
        retired.retain(|keys| keys.value_key.is_some() || keys.last_day >= first_day);

        // A crash may have left a temporary file that contains retired keys.
        disk::remove_if_exists(disk.as_ref(), &path.with_extension("tmp"))?;

        if !must_replace_secret(disk.as_ref(), &path, &content)? {
            let history_keys = Self::new(disk, dir, secret, retired);
            if !history_keys.is_rekeying() {
                disk::remove_if_exists(disk.as_ref(), &dir.join(LOGINS_REKEYING))?;
            }
            return Ok(history_keys);
        }

        // Begin replacing the history's keys. The marker file `REKEYING` must be durable before the
        // key file is replaced, so that a crash can't hide the unfinished change.
        disk.open_or_create(&dir.join(LOGINS_REKEYING))?;
        disk.sync_dir(dir)?;

        let (name_key, value_key) = derive(&secret);
        retired.push(RetiredKeys { name_key, value_key: Some(value_key), last_day });
        let history_keys = Self::new(disk, dir, random_key()?, retired);
        history_keys.write()?;
        Ok(history_keys)
    }

    fn new(disk: &Arc<dyn Disk>, dir: &Path, secret: Key, retired_keys: Vec<RetiredKeys>) -> Self {
        let (name_key, value_key) = derive(&secret);
        let name_key = mac_key(&name_key);
        let cipher = cipher(&value_key);
        Self { disk: Arc::clone(disk), dir: dir.to_owned(), secret, name_key, cipher, retired_keys }
    }

    fn write(&self) -> io::Result<()> {
        let mut content = Zeroizing::new(Vec::new());
        let needs_version_2 = self.disk.encryption().is_some() || !self.retired_keys.is_empty();
        if needs_version_2 {
            content.push(VERSION_2);
        }
        content.extend_from_slice(&*self.secret);
        for keys in &self.retired_keys {
            content.extend_from_slice(&*keys.name_key);
            content.extend_from_slice(keys.value_key.as_deref().unwrap_or(&DISCARDED_KEY));
            content.extend_from_slice(&keys.last_day.to_be_bytes());
        }

        disk::replace(self.disk.as_ref(), &self.dir.join(LOGINS_KEY), &content)
    }

    /// Returns whether some blocks may still be encrypted with a retired key.
    pub(super) fn is_rekeying(&self) -> bool {
        self.retired_keys.iter().any(|keys| keys.value_key.is_some())
    }

    /// Discards the retired encryption keys. Call this after all blocks of events have been
    /// [re-encrypted](Self::reencrypt).
    pub(super) fn finish_rekeying(&mut self) -> io::Result<()> {
        let value_keys: Vec<_> =
            self.retired_keys.iter_mut().map(|keys| keys.value_key.take()).collect();
        let marker = self.dir.join(LOGINS_REKEYING);
        let result =
            self.write().and_then(|()| disk::remove_if_exists(self.disk.as_ref(), &marker));
        if result.is_err() {
            // Saving the key file has failed. Restore the retired encryption keys in memory, so
            // that the next compaction pass tries again to discard them.
            for (keys, value_key) in self.retired_keys.iter_mut().zip(value_keys) {
                keys.value_key = value_key;
            }
        }
        result
    }

    /// Returns the subject's hash under the current key.
    pub(super) fn hash(&self, tenant: &TenantId, subject: Option<&SubjectId>) -> SubjectHash {
        hash(&self.name_key, tenant, subject)
    }

    /// Returns the keyed hashes under which a subject's events may be stored: one for the current
    /// name key, and one for each retired name key.
    pub(super) fn hashes(
        &self,
        tenant: &TenantId,
        subject: Option<&SubjectId>,
    ) -> Vec<SubjectHash> {
        let retired =
            self.retired_keys.iter().map(|keys| hash(&mac_key(&keys.name_key), tenant, subject));
        retired.chain([self.hash(tenant, subject)]).collect()
    }

    /// Encrypts a block, and binds it to the database key under which it is stored.
    pub(super) fn seal(&self, db_key: &[u8], mut block: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(io::Error::other)?;
        let unique_nonce = Nonce::assume_unique_for_key(nonce);
        let result =
            self.cipher.seal_in_place_append_tag(unique_nonce, Aad::from(db_key), &mut block);
        result.map_err(io::Error::other)?;
        block.extend_from_slice(&nonce);
        Ok(block)
    }

    /// Decrypts a block with the current or a retired key. Returns `None` if it is corrupt.
    pub(super) fn open(&self, db_key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        if let Some(block) = decrypt(&self.cipher, db_key, sealed) {
            return Some(block);
        }
        self.retired_keys
            .iter()
            .filter_map(|keys| keys.value_key.as_ref())
            .find_map(|value_key| decrypt(&cipher(value_key), db_key, sealed))
    }

    /// Returns the block encrypted with the current key, for compaction. Returns `None` if it is
    /// empty or corrupt, or if no nonce can be generated.
    pub(super) fn reencrypt(&self, (db_key, sealed): Entry) -> Option<Entry> {
        let block = self.open(&db_key, &sealed)?;
        if block.is_empty() {
            return None;
        }
        if !self.is_rekeying() {
            return Some((db_key, sealed));
        }

        let resealed = self.seal(&db_key, block).ok()?;
        Some((db_key, resealed))
    }
}

/// Returns whether the secret in the key file at `path` may be older than the disk's current keys.
fn must_replace_secret(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<bool> {
    let Some(encryption) = disk.encryption() else { return Ok(false) };

    // A secret in version 1 has never been replaced, so it may date from a time when the disk was
    // unencrypted.
    let is_version_1 = content.len() == KEY_BYTES;
    if encryption.encrypts() && is_version_1 {
        return Ok(true);
    }
    encryption.is_outdated(path)
}

fn random_key() -> io::Result<Key> {
    let mut secret = Key::default();
    getrandom::fill(&mut *secret).map_err(io::Error::other)?;
    Ok(secret)
}

/// Decodes the key file into the current secret and the retired keys. Returns `None` if the file is
/// malformed.
fn decode(content: &[u8]) -> Option<(Key, Vec<RetiredKeys>)> {
    // In version 1, the whole content is the secret.
    if let Ok(secret) = content.try_into() {
        return Some((Key::new(secret), Vec::new()));
    }

    let (secret, rest) = content.strip_prefix(&[VERSION_2])?.split_first_chunk()?;
    let mut retired_keys = Vec::new();
    for entry in rest.chunks(RETIRED_KEYS_BYTES) {
        retired_keys.push(decode_retired_keys(entry)?);
    }
    Some((Key::new(*secret), retired_keys))
}

fn decode_retired_keys(entry: &[u8]) -> Option<RetiredKeys> {
    let (name_key, rest) = entry.split_first_chunk::<KEY_BYTES>()?;
    let (value_key, last_day) = rest.split_first_chunk::<KEY_BYTES>()?;
    Some(RetiredKeys {
        name_key: Key::new(*name_key),
        value_key: if *value_key == DISCARDED_KEY { None } else { Some(Key::new(*value_key)) },
        last_day: u64::from_be_bytes(last_day.try_into().ok()?),
    })
}

/// Derives the keys for hashing names and encrypting values.
fn derive(secret: &Key) -> (Key, Key) {
    let derive = |label: &[u8]| {
        let derived = hmac::sign(&mac_key(secret), label);
        Key::new(derived.as_ref().try_into().expect("an HMAC-SHA256 tag has 32 bytes"))
    };
    (derive(b"jeton/logins/names/1"), derive(b"jeton/logins/values/1"))
}

fn mac_key(key: &Key) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &key[..])
}

fn cipher(key: &Key) -> LessSafeKey {
    LessSafeKey::new(
        UnboundKey::new(&AES_256_GCM, &key[..]).expect("the key has the length that AES-256 needs"),
    )
}

fn hash(key: &hmac::Key, tenant: &TenantId, subject: Option<&SubjectId>) -> SubjectHash {
    // Joining with a zero byte is unambiguous, because no name is empty or contains a zero byte.
    let names = [tenant.as_str(), subject.map_or("", SubjectId::as_str)].join("\0");
    *hmac::sign(key, names.as_bytes())
        .as_ref()
        .first_chunk()
        .expect("the tag is longer than a subject hash")
}

fn decrypt(cipher: &LessSafeKey, db_key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (sealed, nonce) = sealed.split_last_chunk::<NONCE_LEN>()?;
    let mut block = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let len = cipher.open_in_place(nonce, Aad::from(db_key), &mut block).ok()?.len();
    block.truncate(len);
    Some(block)
}
