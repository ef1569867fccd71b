//! The encryption that all seals use: XChaCha20-Poly1305 with a key derived from a secret and a
//! context.

use std::ops::RangeBounds;

use bytes::Bytes;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{Key, XChaCha20Poly1305, XNonce};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

use crate::SealError;

/// Length of an XChaCha20-Poly1305 nonce in bytes.
pub const NONCE_BYTES: usize = 24;
/// Length of a Poly1305 tag in bytes.
pub const TAG_BYTES: usize = 16;
/// The number of bytes that [`Sealer::seal_versioned`] adds to a message: version, nonce and tag.
pub const OVERHEAD_BYTES: usize = 1 + NONCE_BYTES + TAG_BYTES;
/// Length of a key in bytes.
pub const KEY_BYTES: usize = 32;

/// Encodes names, each preceded by its length, so that different lists never have the same
/// encoding.
#[must_use]
pub fn encode_names(names: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(128);
    for name in names {
        let len = u16::try_from(name.len()).expect("identifiers have at most 256 bytes");
        bytes.extend_from_slice(&len.to_be_bytes());
        bytes.extend_from_slice(name.as_bytes());
    }
    bytes
}

/// Encrypts and decrypts messages with one key, and binds them to fixed associated data.
pub struct Sealer {
    cipher: XChaCha20Poly1305,
    /// Data that the tag authenticates in addition to the message.
    aad: Vec<u8>,
}

impl Sealer {
    /// Creates a sealer whose encryption key is derived from `secret` and `salt` with HKDF. HKDF's
    /// `info` identifies the purpose and the format of the seals. `salt` and `extra_aad` become the
    /// associated data, which each seal authenticates.
    #[must_use]
    pub fn new(secret: &[u8], info: &[u8], mut salt: Vec<u8>, extra_aad: &[u8]) -> Self {
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        Hkdf::<Sha256>::new(Some(&salt), secret)
            .expand(info, &mut key[..])
            .expect("32 bytes are below HKDF's limit of 8,160");
        salt.extend_from_slice(extra_aad);
        Self::from_key(&key, salt)
    }

    /// Creates a sealer from an existing random key, without key derivation.
    #[must_use]
    pub fn from_key(key: &[u8; KEY_BYTES], aad: Vec<u8>) -> Self {
        Self { cipher: XChaCha20Poly1305::new(Key::from_slice(key)), aad }
    }

    /// Encrypts `message`, and returns the nonce followed by the ciphertext and its tag. A nonce
    /// must never be used twice with one key.
    #[must_use]
    pub fn seal(&self, nonce: &[u8; NONCE_BYTES], message: &[u8]) -> Vec<u8> {
        let payload = Payload { msg: message, aad: &self.aad };
        let ciphertext = self.cipher.encrypt(XNonce::from_slice(nonce), payload);
        [&nonce[..], &ciphertext.expect("only messages of 256 GiB are too long to seal")].concat()
    }

    /// Encrypts `message`, and puts the format's `version` byte in front of the result.
    #[must_use]
    pub fn seal_versioned(&self, version: u8, nonce: &[u8; NONCE_BYTES], message: &[u8]) -> Bytes {
        [&[version], &self.seal(nonce, message)[..]].concat().into()
    }

    /// Decrypts a seal made by [`Self::seal_versioned`], if its message's length is in
    /// `allowed_lengths`.
    ///
    /// # Errors
    /// [`SealError`] if the seal was altered, has an unexpected length or version, or was made with
    /// another secret or context.
    pub fn open_versioned(
        &self,
        version: u8,
        allowed_lengths: impl RangeBounds<usize>,
        seal: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let length_error = SealError::Length { len: seal.len() };
        let (&found_version, sealed) = seal.split_first().ok_or(length_error)?;
        if found_version != version {
            return Err(SealError::Version { version: found_version });
        }

        let message_len = seal.len().checked_sub(OVERHEAD_BYTES).ok_or(length_error)?;
        if !allowed_lengths.contains(&message_len) {
            return Err(length_error);
        }
        self.open(sealed).ok_or(SealError::Authentication)
    }

    /// Decrypts a seal made by [`Self::seal`]. Returns `None` if the seal was altered, or was made
    /// with another secret or context.
    #[must_use]
    pub fn open(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (nonce, msg) = sealed.split_at_checked(NONCE_BYTES)?;
        let payload = Payload { msg, aad: &self.aad };
        self.cipher.decrypt(XNonce::from_slice(nonce), payload).ok().map(Zeroizing::new)
    }
}
