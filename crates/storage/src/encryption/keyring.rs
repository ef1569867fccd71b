//! The keys of encrypted files, and how a file's bytes are encrypted.
//!
//! A directory has one data key, or several during a rotation of the operator's key. Data keys are
//! never used for encryption directly: HKDF-SHA256 derives each file's key from a data key and a
//! random salt.
//!
//! Each chunk of a file is encrypted with AES-256-GCM: `nonce 12 ‖ ciphertext ‖ tag 16`. A nonce
//! consists of a counter and 8 random bytes that are drawn whenever the file is opened. So no nonce
//! is reused, even if a crash loses a write and different data is then written at its offset.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, io};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

/// Encryption overhead per chunk: the nonce and the tag.
pub(crate) const SEAL_BYTES: usize = NONCE_LEN + 16;
/// Header size of log segments and encrypted state files. The last 32 bytes are the [`FileId`]
/// (zeros if the file is not encrypted) and a checksum.
pub(crate) const FILE_HEADER_BYTES: usize = 64;
/// Offset of the [`FileId`] in a file's header.
const ID_OFFSET: usize = 32;
const DATA_KEY_ID_BYTES: usize = 8;
const FILE_SALT_BYTES: usize = 20;

/// Identifies the encryption key of a file. It consists of the id of the data key (8 bytes) and the
/// salt from which the file's key is derived.
pub(crate) type FileId = [u8; DATA_KEY_ID_BYTES + FILE_SALT_BYTES];

/// Returns the [`FileId`] in a header, or `None` if the file is plaintext or the header is corrupt.
pub(crate) fn parse_file_id(header: &[u8]) -> Option<FileId> {
    let (body, crc) = header.first_chunk::<FILE_HEADER_BYTES>()?.split_last_chunk::<4>()?;
    if crc32fast::hash(body).to_le_bytes() != *crc {
        return None;
    }
    let id: FileId = *body[ID_OFFSET..].first_chunk()?;
    if id == FileId::default() { None } else { Some(id) }
}

/// Writes the optional file id and the checksum into a header.
pub(crate) fn finish_header(header: &mut [u8; FILE_HEADER_BYTES], id: Option<&FileId>) {
    header[ID_OFFSET..FILE_HEADER_BYTES - 4].copy_from_slice(id.unwrap_or(&FileId::default()));
    let crc = crc32fast::hash(&header[..FILE_HEADER_BYTES - 4]);
    header[FILE_HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
}

/// Derives `N` bytes from `secret` with HKDF-SHA256. `purpose` and `context` form HKDF's `info`.
fn derive<const N: usize>(secret: &[u8; 32], purpose: &[u8], context: &[u8]) -> [u8; N] {
    let mut derived_bytes = [0; N];
    let expand_result = Hkdf::<Sha256>::new(None, secret)
        .expand_multi_info(&[purpose, context], &mut derived_bytes);
    expand_result.expect("HKDF gives up to 8,160 bytes");
    derived_bytes
}

/// A secret from which the keys of files are derived.
#[derive(Clone)]
pub(super) struct DataKey(Zeroizing<[u8; 32]>);

impl DataKey {
    pub(super) fn new(secret: [u8; 32]) -> Self {
        Self(Zeroizing::new(secret))
    }

    pub(super) fn secret(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives the *proof*, the marker that is appended to the `KEYS` file once all files are
    /// encrypted. The marker looks like a data key. Release 0.2.0, which doesn't know the marker,
    /// therefore reads it as an old key that no file uses.
    pub(super) fn fully_encrypted_marker(&self) -> Self {
        Self::new(derive(&self.0, b"jeton/no-clear-files/1", &[]))
    }

    /// Returns an id for this data key, from which the key itself can't be derived.
    fn id(&self) -> [u8; DATA_KEY_ID_BYTES] {
        derive(&self.0, b"jeton/data-key-id/1", &[])
    }
}

/// A random generator for keys, salts and nonces, which applies HKDF to a secret seed and a
/// counter. The caller supplies the seed, so that simulations are reproducible.
pub(super) struct KeyRng {
    seed: Zeroizing<[u8; 32]>,
    counter: AtomicU64,
}

impl KeyRng {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self { seed: Zeroizing::new(seed), counter: AtomicU64::new(0) }
    }

    pub(super) fn next_bytes<const N: usize>(&self) -> [u8; N] {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        derive(&self.seed, b"jeton/random/1", &counter.to_be_bytes())
    }
}

/// The data keys of a directory.
pub struct Keyring {
    /// The data keys, newest first.
    pub(super) keys: Vec<DataKey>,
    /// The id of each data key, in the order of `keys`.
    ids: Vec<[u8; DATA_KEY_ID_BYTES]>,
    /// Whether new files are encrypted. If so, they use the newest data key.
    pub(super) encrypts: bool,
    refuses_plaintext: AtomicBool,
    pub(super) random: KeyRng,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").field("encrypts", &self.encrypts).finish_non_exhaustive()
    }
}

impl Keyring {
    pub(super) fn new(keys: Vec<DataKey>, encrypts: bool, random: KeyRng) -> Self {
        let ids = keys.iter().map(DataKey::id).collect();
        Self { keys, ids, encrypts, refuses_plaintext: AtomicBool::new(false), random }
    }

    /// Refuses to read plaintext files from now on.
    pub(super) fn refuse_plaintext(&self) {
        self.refuses_plaintext.store(true, Ordering::Release);
    }

    /// Checks that plaintext files may be read.
    ///
    /// # Errors
    /// `InvalidData` if plaintext is refused. A plaintext file then counts as tampering, because
    /// anyone with write access to the disk can create one.
    pub(crate) fn check_plaintext_allowed(&self) -> io::Result<()> {
        if self.refuses_plaintext.load(Ordering::Acquire) {
            let message = "it is not encrypted, as all files of this directory must be";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(())
    }

    /// Creates an in-memory keyring for tests of higher layers. `keys` are ordered newest first,
    /// and `seed` must be random.
    #[must_use]
    pub fn fixed(keys: &[[u8; 32]], encrypts: bool, seed: [u8; 32]) -> Self {
        Self::new(keys.iter().copied().map(DataKey::new).collect(), encrypts, KeyRng::new(seed))
    }

    /// Generates the id and cipher for a new file. Returns `None` if encryption is off.
    pub(crate) fn new_file(&self) -> Option<(FileId, FileCipher)> {
        if !self.encrypts {
            return None;
        }

        let key = self.keys.first()?;
        let id = self.ids.first()?;
        let mut file_id = FileId::default();
        file_id[..DATA_KEY_ID_BYTES].copy_from_slice(id);
        file_id[DATA_KEY_ID_BYTES..].copy_from_slice(&self.random.next_bytes::<FILE_SALT_BYTES>());
        Some((file_id, self.derive_cipher(key, &file_id)))
    }

    /// Returns the cipher of an existing file.
    ///
    /// # Errors
    /// `InvalidData` if the file was encrypted with a data key that is not in the ring.
    pub(crate) fn cipher(&self, file_id: &FileId) -> io::Result<FileCipher> {
        for (id, key) in self.ids.iter().zip(&self.keys) {
            if file_id.starts_with(id) {
                return Ok(self.derive_cipher(key, file_id));
            }
        }
        let message = "it is encrypted with a key that this directory doesn't have";
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    fn derive_cipher(&self, key: &DataKey, file_id: &FileId) -> FileCipher {
        let secret = Zeroizing::new(derive::<32>(key.secret(), b"jeton/file/1", file_id));
        let key = UnboundKey::new(&AES_256_GCM, &secret[..]).expect("a valid AES-256 key length");
        FileCipher {
            key: LessSafeKey::new(key),
            nonce_prefix: self.random.next_bytes(),
            nonce_counter: AtomicU64::new(0),
        }
    }

    /// Returns whether a file is encrypted differently from new files, for example with an older
    /// data key. Pass `None` as the `file_id` of a plaintext file.
    pub(crate) fn is_outdated(&self, file_id: Option<&FileId>) -> bool {
        if self.encrypts
            && let Some(current_key_id) = self.ids.first()
        {
            let uses_current_key = file_id.is_some_and(|id| id.starts_with(current_key_id));
            return !uses_current_key;
        }
        // New files are plaintext, so every encrypted file is outdated.
        file_id.is_some()
    }
}

/// Encrypts and decrypts the chunks of one file.
pub(crate) struct FileCipher {
    key: LessSafeKey,
    nonce_prefix: [u8; 8],
    /// Number of chunks encrypted so far.
    nonce_counter: AtomicU64,
}

impl fmt::Debug for FileCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileCipher(…)")
    }
}

impl FileCipher {
    /// Encrypts `plaintext` and appends it to `out`. Decryption requires the same `aad`, which
    /// encodes the chunk's location.
    pub(crate) fn seal(&self, aad: &[u8], plaintext: &[u8], out: &mut Vec<u8>) {
        let counter = u32::try_from(self.nonce_counter.fetch_add(1, Ordering::Relaxed));
        let counter = counter.expect("no process writes 4 billion chunks to one file");
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.nonce_prefix);
        nonce[8..].copy_from_slice(&counter.to_be_bytes());

        out.extend_from_slice(&nonce);
        let ciphertext_start = out.len();
        out.extend_from_slice(plaintext);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.key.seal_in_place_separate_tag(
            nonce,
            Aad::from(aad),
            &mut out[ciphertext_start..],
        );
        out.extend_from_slice(tag.expect("a chunk is below AES-GCM's 64 GiB limit").as_ref());
    }

    /// Decrypts `sealed` in place, and returns the range of the plaintext. Returns `None` if the
    /// chunk was altered or `aad` doesn't match.
    pub(crate) fn open(&self, aad: &[u8], sealed: &mut [u8]) -> Option<Range<usize>> {
        let (nonce, rest) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plaintext = self.key.open_in_place(nonce, Aad::from(aad), rest).ok()?;
        Some(NONCE_LEN..NONCE_LEN + plaintext.len())
    }
}
