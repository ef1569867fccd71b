//! The keys of encrypted files, and how a file's bytes are encrypted.
//!
//! A directory has one data key, or more while its operator's key is being replaced. No data key
//! encrypts anything itself: HKDF-SHA256 derives one key for each file from it and a random salt.
//!
//! Pieces of a file are encrypted with AES-256-GCM: `nonce 12 ‖ ciphertext ‖ tag 16`. A nonce
//! consists of 8 random bytes, drawn each time that the file is opened, and a counter. So none is
//! used twice, even if a crash takes back what was written and something else takes its place.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, io};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

/// Bytes that encrypting adds to a piece.
pub(crate) const SEAL_BYTES: usize = NONCE_LEN + 16;
/// Bytes of the head that files of the log and encrypted files of the state begin with. Its last 32
/// bytes are the [`FileId`], zeros in files that are not encrypted, and a checksum.
pub(crate) const HEAD_BYTES: usize = 64;
const ID_AT: usize = 32;

/// Names a file's key: the data key (8 bytes), then the file's own salt.
pub(crate) type FileId = [u8; 28];

/// The [`FileId`] in a file's head; `None` if it is not encrypted, or its head is damaged.
pub(crate) fn id_of(head: &[u8]) -> Option<FileId> {
    let (body, crc) = head.first_chunk::<HEAD_BYTES>()?.split_last_chunk::<4>()?;
    let id = *body[ID_AT..].first_chunk()?;
    (crc32fast::hash(body).to_le_bytes() == *crc && id != FileId::default()).then_some(id)
}

/// Completes a head: adds the id, if there is one, and the checksum.
pub(crate) fn finish_head(head: &mut [u8; HEAD_BYTES], id: Option<&FileId>) {
    head[ID_AT..HEAD_BYTES - 4].copy_from_slice(id.unwrap_or(&FileId::default()));
    let crc = crc32fast::hash(&head[..HEAD_BYTES - 4]);
    head[HEAD_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
}

/// Derives bytes from a secret.
fn derive<const N: usize>(secret: &[u8; 32], purpose: &[u8], of: &[u8]) -> [u8; N] {
    let mut derived = [0; N];
    let expanded =
        Hkdf::<Sha256>::new(None, secret).expand_multi_info(&[purpose, of], &mut derived);
    expanded.expect("HKDF gives up to 8,160 bytes");
    derived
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

    /// What follows this key in `KEYS` once no file is in clear any more. Release 0.2.0 treats it
    /// as an earlier data key, which no file uses.
    pub(super) fn proof(&self) -> Self {
        Self::new(derive(&self.0, b"jeton/no-clear-files/1", &[]))
    }

    /// Names the key, and reveals nothing about it.
    fn id(&self) -> [u8; 8] {
        derive(&self.0, b"jeton/data-key-id/1", &[])
    }
}

/// Random bytes from a random seed, so that a simulation can repeat them.
pub(super) struct Random {
    seed: Zeroizing<[u8; 32]>,
    drawn: AtomicU64,
}

impl Random {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self { seed: Zeroizing::new(seed), drawn: AtomicU64::new(0) }
    }

    pub(super) fn draw<const N: usize>(&self) -> [u8; N] {
        let nth = self.drawn.fetch_add(1, Ordering::Relaxed);
        derive(&self.seed, b"jeton/random/1", &nth.to_be_bytes())
    }
}

/// The data keys of a directory.
pub struct Keyring {
    /// The newest first.
    pub(super) keys: Vec<DataKey>,
    ids: Vec<[u8; 8]>,
    /// Whether new files are encrypted, with the first key.
    pub(super) encrypts: bool,
    refuses_clear: AtomicBool,
    pub(super) random: Random,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").field("encrypts", &self.encrypts).finish_non_exhaustive()
    }
}

impl Keyring {
    pub(super) fn new(keys: Vec<DataKey>, encrypts: bool, random: Random) -> Self {
        let ids = keys.iter().map(DataKey::id).collect();
        Self { keys, ids, encrypts, refuses_clear: AtomicBool::new(false), random }
    }

    /// From now on, no file in clear is read.
    pub(super) fn refuse_clear(&self) {
        self.refuses_clear.store(true, Ordering::Release);
    }

    /// Checks that a file in clear may be read.
    ///
    /// # Errors
    /// `InvalidData`, as for an altered file: anyone who can write to the disk can make one.
    pub(crate) fn admit_clear(&self) -> io::Result<()> {
        if self.refuses_clear.load(Ordering::Acquire) {
            let words = "it is not encrypted, as all files of this directory must be";
            return Err(io::Error::new(io::ErrorKind::InvalidData, words));
        }
        Ok(())
    }

    /// Data keys that are not stored anywhere, the newest first, for tests of what lies above.
    /// `seed` must be random.
    #[must_use]
    pub fn fixed(keys: &[[u8; 32]], encrypts: bool, seed: [u8; 32]) -> Self {
        Self::new(keys.iter().copied().map(DataKey::new).collect(), encrypts, Random::new(seed))
    }

    /// Draws the key of a new file; `None` if it stays in clear.
    pub(crate) fn new_file(&self) -> Option<(FileId, FileCipher)> {
        let (key, id) = self.keys.first().zip(self.ids.first()).filter(|_| self.encrypts)?;
        let mut file = FileId::default();
        file[..8].copy_from_slice(id);
        file[8..].copy_from_slice(&self.random.draw::<20>());
        Some((file, self.cipher_of(key, &file)))
    }

    /// The cipher of an existing file.
    ///
    /// # Errors
    /// `InvalidData` if the file was encrypted with a data key that is not in the ring.
    pub(crate) fn cipher(&self, file: &FileId) -> io::Result<FileCipher> {
        let key = self.ids.iter().zip(&self.keys).find(|(id, _)| file.starts_with(&id[..]));
        let (_, key) = key.ok_or_else(|| {
            let words = "it is encrypted with a key that this directory doesn't have";
            io::Error::new(io::ErrorKind::InvalidData, words)
        })?;
        Ok(self.cipher_of(key, file))
    }

    fn cipher_of(&self, key: &DataKey, file: &FileId) -> FileCipher {
        let secret = Zeroizing::new(derive::<32>(key.secret(), b"jeton/file/1", file));
        let key = UnboundKey::new(&AES_256_GCM, &secret[..]).expect("it has 32 bytes");
        FileCipher {
            key: LessSafeKey::new(key),
            prefix: self.random.draw(),
            sealed: AtomicU64::new(0),
        }
    }

    /// Whether new files are protected otherwise than this one; `None`: it is in clear.
    pub(crate) fn is_outdated(&self, file: Option<&FileId>) -> bool {
        let current = self.ids.first().filter(|_| self.encrypts);
        current.map(|id| &id[..]) != file.map(|file| &file[..8])
    }
}

/// Encrypts and decrypts the pieces of one file.
pub(crate) struct FileCipher {
    key: LessSafeKey,
    prefix: [u8; 8],
    /// Number of pieces encrypted so far.
    sealed: AtomicU64,
}

impl fmt::Debug for FileCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileCipher(…)")
    }
}

impl FileCipher {
    /// Encrypts a piece and appends it to `out`. It can only be decrypted with the same `place`.
    pub(crate) fn seal(&self, place: &[u8], piece: &[u8], out: &mut Vec<u8>) {
        let nth = u32::try_from(self.sealed.fetch_add(1, Ordering::Relaxed));
        let nth = nth.expect("no process writes 4 billion pieces to one file");
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.prefix);
        nonce[8..].copy_from_slice(&nth.to_be_bytes());
        out.extend_from_slice(&nonce);
        let from = out.len();
        out.extend_from_slice(piece);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let sealed = self.key.seal_in_place_separate_tag(nonce, Aad::from(place), &mut out[from..]);
        out.extend_from_slice(sealed.expect("a piece is far below 64 GiB").as_ref());
    }

    /// Decrypts a piece in place, and returns where in `sealed` it is; `None` if any byte of it has
    /// changed, or it has another place.
    pub(crate) fn open(&self, place: &[u8], sealed: &mut [u8]) -> Option<Range<usize>> {
        let (nonce, rest) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let piece = self.key.open_in_place(nonce, Aad::from(place), rest).ok()?;
        Some(NONCE_LEN..NONCE_LEN + piece.len())
    }
}
