//! The keys of the login history, which are stored in its file `KEY`. They are replaced whenever
//! the disk's encryption keys change, so that an old copy of the directory can't decrypt later
//! events. The file has one of two formats:
//!
//! - The first format is just a secret of 32 bytes, which has never been replaced.
//! - The second format has the byte 2, the current secret, and one entry per retired secret.
//!
//! An entry holds the name key and the value key (32 bytes each, see below), and the last day that
//! uses the name key (a big-endian `u64`).
//!
//! Two keys are derived from a secret. The *name key* hashes tenants and subjects, and the *value
//! key* encrypts blocks. Blocks contain only the hashes of names, which can't be recomputed with a
//! new key. A retired name key is therefore kept until the last day that uses it has expired. A
//! retired value key is zeroed once all days are re-encrypted.
//!
//! Release 0.2.0 reads only the first format. If it finds the second, it removes the history and
//! starts a new one.
//!
//! The table lists the steps of a key change, and how the node recovers from a crash after each:
//!
//! | after the step | the next start |
//! |---|---|
//! | create `REKEYING`, which keeps the change of the disk's keys incomplete | begins again |
//! | write `KEY` with a new secret, and the earlier keys | copies all days |
//! | copy each day, encrypted with the new secret | copies all days again |
//! | write `KEY` without the earlier keys for values | removes `REKEYING` |

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use jeton_core::ids::{SubjectId, TenantId};
use jeton_storage::data_dir::{LOGINS_KEY, LOGINS_REKEYING};
use jeton_storage::disk::{self, Disk};
use jeton_storage::history::Entry;
use zeroize::Zeroizing;

use super::block::SubjectHash;

const VERSION: u8 = 2;
const KEY_BYTES: usize = 32;
const RETIRED_KEYS_BYTES: usize = 2 * KEY_BYTES + 8;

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
        let secrets = Self::new(disk, dir, random_key()?, Vec::new());
        secrets.write()?;
        Ok(secrets)
    }

    /// Reads the history's keys, and replaces them if the disk's encryption keys have changed.
    /// `days` contains the first and the last day of the stored history.
    pub(super) fn read(disk: &Arc<dyn Disk>, dir: &Path, days: (u64, u64)) -> io::Result<Self> {
        let path = dir.join(LOGINS_KEY);
        let content = Zeroizing::new(disk.open(&path)?.read_all()?);
        let (secret, mut retired) = decode(&content).ok_or(io::ErrorKind::InvalidData)?;

        // Discard each retired key once no stored events are encrypted or hashed with it any more.
        retired.retain(|keys| keys.value_key.is_some() || keys.last_day >= days.0);

        // A crash may have left a temporary file that contains retired keys.
        disk::remove_if_exists(disk.as_ref(), &path.with_extension("tmp"))?;

        let must_replace = match disk.encryption() {
            // Replace the secret if the key file has the format of release 0.2.0. That release
            // never replaced the secret, so it may date from a time when the disk was unencrypted.
            Some(disk) if disk.encrypts() && content.len() == KEY_BYTES => true,
            Some(disk) => disk.is_outdated(&path)?,
            None => false,
        };
        if !must_replace {
            let secrets = Self::new(disk, dir, secret, retired);
            if !secrets.is_rekeying() {
                disk::remove_if_exists(disk.as_ref(), &dir.join(LOGINS_REKEYING))?;
            }
            return Ok(secrets);
        }

        // Begin replacing the history's keys. The marker file `REKEYING` must be durable before the
        // key file is replaced, so that a crash can't hide the unfinished change.
        disk.open_or_create(&dir.join(LOGINS_REKEYING))?;
        disk.sync_dir(dir)?;

        let (name_key, value_key) = derive(&secret);
        retired.push(RetiredKeys { name_key, value_key: Some(value_key), last_day: days.1 });
        let secrets = Self::new(disk, dir, random_key()?, retired);
        secrets.write()?;
        Ok(secrets)
    }

    fn new(disk: &Arc<dyn Disk>, dir: &Path, secret: Key, retired_keys: Vec<RetiredKeys>) -> Self {
        let (name_key, value_key) = derive(&secret);
        let name_key = mac_key(&name_key);
        let cipher = cipher(&value_key);
        Self { disk: Arc::clone(disk), dir: dir.to_owned(), secret, name_key, cipher, retired_keys }
    }

    fn write(&self) -> io::Result<()> {
        let mut content = Zeroizing::new(Vec::new());
        if self.disk.encryption().is_some() || !self.retired_keys.is_empty() {
            content.push(VERSION);
        }
        content.extend_from_slice(&*self.secret);
        for keys in &self.retired_keys {
            content.extend_from_slice(&*keys.name_key);
            content.extend_from_slice(keys.value_key.as_deref().unwrap_or(&[0; KEY_BYTES]));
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
            self.retired_keys
                .iter_mut()
                .zip(value_keys)
                .for_each(|(keys, value_key)| keys.value_key = value_key);
        }
        result
    }

    /// Returns the subject's hash under the current key.
    pub(super) fn hash(&self, tenant: &TenantId, subject: Option<&SubjectId>) -> SubjectHash {
        hash(&self.name_key, tenant, subject)
    }

    /// Returns the keyed hashes under which a subject's events may be stored: one for the current
    /// hash key, and one for each retired hash key.
    pub(super) fn hashes(
        &self,
        tenant: &TenantId,
        subject: Option<&SubjectId>,
    ) -> Vec<SubjectHash> {
        let retired =
            self.retired_keys.iter().map(|keys| hash(&mac_key(&keys.name_key), tenant, subject));
        retired.chain([self.hash(tenant, subject)]).collect()
    }

    /// Encrypts a block, and binds it to `key`, the database key under which it is stored.
    pub(super) fn seal(&self, key: &[u8], mut block: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(io::Error::other)?;
        let unique_nonce = Nonce::assume_unique_for_key(nonce);
        let result = self.cipher.seal_in_place_append_tag(unique_nonce, Aad::from(key), &mut block);
        result.map_err(io::Error::other)?;
        block.extend_from_slice(&nonce);
        Ok(block)
    }

    /// Decrypts a block with the current or a retired key. Returns `None` if it is corrupt.
    pub(super) fn open(&self, key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut retired_value_keys =
            self.retired_keys.iter().filter_map(|keys| keys.value_key.as_ref());
        open(&self.cipher, key, sealed).or_else(|| {
            retired_value_keys.find_map(|value_key| open(&cipher(value_key), key, sealed))
        })
    }

    /// Returns the block encrypted with the current key, for compaction. Returns `None` if it is
    /// empty or corrupt, or if no nonce can be generated.
    pub(super) fn reencrypt(&self, (key, sealed): Entry) -> Option<Entry> {
        let block = self.open(&key, &sealed).filter(|block| !block.is_empty())?;
        let sealed = if self.is_rekeying() { self.seal(&key, block).ok()? } else { sealed };
        Some((key, sealed))
    }
}

fn random_key() -> io::Result<Key> {
    let mut secret = Key::default();
    getrandom::fill(&mut *secret).map_err(io::Error::other)?;
    Ok(secret)
}

fn decode(content: &[u8]) -> Option<(Key, Vec<RetiredKeys>)> {
    // In the key file's original format, the whole content is the secret.
    if let Ok(secret) = content.try_into() {
        return Some((Key::new(secret), Vec::new()));
    }

    let (secret, rest) = content.strip_prefix(&[VERSION])?.split_first_chunk()?;
    let retired_keys = rest.chunks(RETIRED_KEYS_BYTES).map(|keys| {
        let (name_key, keys) = keys.split_first_chunk()?;
        let (value_key, day) = keys.split_first_chunk()?;
        let value_key = (*value_key != [0; KEY_BYTES]).then(|| Key::new(*value_key));
        let last_day = u64::from_be_bytes(day.try_into().ok()?);
        Some(RetiredKeys { name_key: Key::new(*name_key), value_key, last_day })
    });
    Some((Key::new(*secret), retired_keys.collect::<Option<_>>()?))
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

fn open(cipher: &LessSafeKey, key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (sealed, nonce) = sealed.split_last_chunk::<NONCE_LEN>()?;
    let mut block = sealed.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let len = cipher.open_in_place(nonce, Aad::from(key), &mut block).ok()?.len();
    block.truncate(len);
    Some(block)
}
