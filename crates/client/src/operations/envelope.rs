//! The format in which a record's value is sealed, so that the store can't read it.
//!
//! This is envelope encryption. A random data key encrypts the value, and is stored with it in
//! encrypted copies, called wraps. There is one wrap for each *opener*: a secret derived from a key
//! by which the record is looked up (its primary key or a secondary index key). So a caller that
//! knows any of those keys can decrypt the value. The cluster has only their digests.
//!
//! Below, `‖` is concatenation, numbers in parentheses are lengths in bytes, and `kek` is the key
//! that encrypts one wrap.
//!
//! ```text
//! context = u16 len(tenant) ‖ tenant ‖ u16 len(kind) ‖ kind ‖ key digest (16)
//! kek     = HKDF-SHA256(ikm = secret, salt = context, info = "jeton/record/1") (32)
//! wrap    = nonce (24) ‖ XChaCha20-Poly1305(kek, nonce, aad = context, data key (32))    72 bytes
//! value   = 0x01 ‖ u8 count ‖ wrap × count
//!           ‖ nonce (24) ‖ XChaCha20-Poly1305(data key, nonce, aad = context, plain value)
//! ```
//!
//! For an unguessable key, `secret` is the key itself. For a guessable key, `secret` is the key's
//! HMAC under a pepper, so that a copy of the cluster's data allows no brute-force search. Nonces
//! and data keys are random, and each data key seals only one value.

use bytes::Bytes;
use jeton_seal::{KEY_BYTES, NONCE_BYTES, Sealer, TAG_BYTES, encode_names};
use jeton_types::ids::{KeyDigest, RecordKind, TenantId};
use zeroize::Zeroizing;

use crate::client::tenant::Tenant;
use crate::error::Error;
use crate::operations::records::types::Pepper;

/// The format version, which is the first byte of every sealed value.
const VERSION: u8 = 1;
/// The HKDF `info` parameter, which ties derived keys to this purpose and format version.
const INFO: &[u8] = b"jeton/record/1";
/// The size of one encrypted copy of the data key, in bytes.
const WRAP_BYTES: usize = NONCE_BYTES + KEY_BYTES + TAG_BYTES;
/// The maximum number of secrets that can each decrypt one sealed value: one for the record's
/// look-up key, and one for each of its up to eight index keys.
const OPENERS_MAX: usize = 9;

/// A secret that opens a sealed value. It can't be printed, and is erased from memory when dropped.
#[derive(Clone)]
pub struct RecordSecret(Zeroizing<Vec<u8>>);

impl RecordSecret {
    /// Creates a secret from an unguessable key of at least 128 random bits.
    #[must_use]
    pub fn new(key: impl AsRef<[u8]>) -> Self {
        Self(Zeroizing::new(key.as_ref().to_vec()))
    }

    /// Derives a secret from a pepper and a guessable key, such as a device's `user_code`.
    #[must_use]
    pub fn peppered(pepper: &Pepper, key: impl AsRef<[u8]>) -> Self {
        // Without the prefix `open:`, the first half of this MAC would equal the key's peppered
        // digest. The cluster stores that digest, and so would know half of the secret.
        let mac = pepper.mac(&[b"open:", key.as_ref()].concat());
        Self(Zeroizing::new(mac.to_vec()))
    }
}

// Not derived, so that no secret reaches a log.
impl std::fmt::Debug for RecordSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RecordSecret(…)")
    }
}

/// The reason why a sealed record value could not be decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordSealError {
    /// The value is too short to be a sealed value.
    #[error("this is not a sealed value: it has {len} bytes")]
    Length {
        /// The value's length in bytes.
        len: usize,
    },
    /// The value has an unknown format version. Either a newer client sealed it, or it is not
    /// sealed.
    #[error("the value has version {version}, this client knows {VERSION}: upgrade it")]
    Version {
        /// The value's version.
        version: u8,
    },
    /// Decryption failed: the value was altered, the secret is not one of those that it was sealed
    /// with, or the value belongs to another record.
    #[error("the value can't be opened with this key: it was altered, or sealed with another key")]
    Authentication,
}

/// Returns the associated data that binds a sealed value to its record.
fn associated_data(tenant: &TenantId, kind: &RecordKind, key: &KeyDigest) -> Vec<u8> {
    [&encode_names(&[tenant.as_str(), kind.as_str()]), &key.0[..]].concat()
}

/// Returns the cipher that encrypts and decrypts the data key for the holder of `secret`.
fn key_wrapper(secret: &RecordSecret, context: &[u8]) -> Sealer {
    Sealer::new(&secret.0, INFO, context.to_vec(), &[])
}

/// Encrypts `value` with a random data key, and adds one encrypted copy of that key for each secret
/// in `openers`. Any one of those secrets can then decrypt the value. `random` supplies the data
/// key, one nonce for each secret, and one nonce for the value.
fn seal(context: &[u8], value: &[u8], openers: &[RecordSecret], random: &[u8]) -> Bytes {
    let (data_key, random) = random.split_first_chunk().expect("enough randomness was drawn");
    let (mut nonces, _) = random.as_chunks();
    let mut next_nonce = || nonces.split_off_first().expect("enough randomness was drawn");

    let wrap_count = u8::try_from(openers.len()).expect("there are at most OPENERS_MAX openers");
    let mut sealed = vec![VERSION, wrap_count];
    for opener in openers {
        sealed.extend(key_wrapper(opener, context).seal(next_nonce(), data_key));
    }
    sealed.extend(Sealer::from_key(data_key, context.to_vec()).seal(next_nonce(), value));
    sealed.into()
}

/// Uses `secret` to decrypt a value that [`seal`] has encrypted.
fn open(
    context: &[u8],
    sealed: &[u8],
    secret: &RecordSecret,
) -> Result<Zeroizing<Vec<u8>>, RecordSealError> {
    let length_error = RecordSealError::Length { len: sealed.len() };
    let ([version, wrap_count], rest) = sealed.split_first_chunk::<2>().ok_or(length_error)?;
    if *version != VERSION {
        return Err(RecordSealError::Version { version: *version });
    }

    let wrapped_keys_len = usize::from(*wrap_count) * WRAP_BYTES;
    let (wrapped_keys, encrypted_value) =
        rest.split_at_checked(wrapped_keys_len).ok_or(length_error)?;
    if encrypted_value.len() < NONCE_BYTES + TAG_BYTES {
        return Err(length_error);
    }

    // The sealed value doesn't record which encrypted copy of the data key belongs to which secret,
    // so try this secret on every copy.
    let wrapper = key_wrapper(secret, context);
    let data_key = wrapped_keys.chunks_exact(WRAP_BYTES).find_map(|wrap| wrapper.open(wrap));
    let data_key = data_key.and_then(|key| Some(Zeroizing::new(*key.first_chunk()?)));
    let data_key = data_key.ok_or(RecordSealError::Authentication)?;

    let decrypted_value = Sealer::from_key(&data_key, context.to_vec()).open(encrypted_value);
    decrypted_value.ok_or(RecordSealError::Authentication)
}

impl Tenant {
    /// Encrypts a value for the record with this `kind` and `key`, and returns the sealed bytes.
    /// Any one secret in `openers` can decrypt them. Sealing adds 42 bytes, plus 72 bytes for each
    /// opener.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] unless there are 1 to 9 openers, and [`Error::Entropy`] if the
    /// system provides no randomness.
    pub fn seal_value(
        &self,
        kind: &RecordKind,
        key: KeyDigest,
        value: impl AsRef<[u8]>,
        openers: &[RecordSecret],
    ) -> Result<Bytes, Error> {
        if openers.is_empty() || openers.len() > OPENERS_MAX {
            let problem = format!("has {} entries: give 1 to {OPENERS_MAX}", openers.len());
            return Err(Error::violation("openers", problem));
        }

        let len = KEY_BYTES + (openers.len() + 1) * NONCE_BYTES;
        let mut random = Zeroizing::new(vec![0; len]);
        self.client.fill_random(&mut random)?;
        Ok(seal(&associated_data(self.id(), kind, &key), value.as_ref(), openers, &random))
    }

    /// Decrypts and returns a value that [`Tenant::seal_value`] sealed for the record with this
    /// `kind` and `key`.
    ///
    /// # Errors
    /// [`RecordSealError`] if the value isn't sealed for this secret and this record.
    pub fn open_value(
        &self,
        kind: &RecordKind,
        key: KeyDigest,
        sealed: &[u8],
        secret: &RecordSecret,
    ) -> Result<Zeroizing<Vec<u8>>, RecordSealError> {
        open(&associated_data(self.id(), kind, &key), sealed, secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::records::types::digest;

    fn record_context(tenant: &str, kind: &str, key: &str) -> Vec<u8> {
        let tenant = TenantId::new(tenant).unwrap();
        let kind = RecordKind::new(kind).unwrap();
        associated_data(&tenant, &kind, &digest(key))
    }

    fn decryption_secrets() -> [RecordSecret; 2] {
        let pepper = Pepper::new([7; 16]).unwrap();
        [RecordSecret::new("device code"), RecordSecret::peppered(&pepper, "WDJB-MJHT")]
    }

    fn sealed_sample() -> Bytes {
        seal(
            &record_context("acme", "device", "d"),
            b"grant",
            &decryption_secrets(),
            &[5; 32 + 3 * 24],
        )
    }

    #[test]
    fn value_is_decrypted_only_by_the_secrets_that_it_was_sealed_with() {
        let aad = record_context("acme", "device", "d");
        for opener in &decryption_secrets() {
            assert_eq!(open(&aad, &sealed_sample(), opener).unwrap()[..], b"grant"[..]);
        }

        let unpeppered_secret = RecordSecret::new("WDJB-MJHT");
        let other_pepper = Pepper::new([8; 16]).unwrap();
        let secret_with_other_pepper = RecordSecret::peppered(&other_pepper, "WDJB-MJHT");
        for wrong_secret in
            [unpeppered_secret, secret_with_other_pepper, RecordSecret::new("device cod")]
        {
            assert_eq!(
                open(&aad, &sealed_sample(), &wrong_secret),
                Err(RecordSealError::Authentication)
            );
        }

        assert!(
            !sealed_sample().windows(5).any(|part| part == b"grant"),
            "the plaintext is visible"
        );
        assert_eq!(sealed_sample().len(), 5 + 42 + 2 * WRAP_BYTES);
    }

    #[test]
    fn sealed_value_cannot_be_decrypted_as_the_value_of_another_record() {
        let [opener, _] = decryption_secrets();
        for aad in [
            record_context("acmf", "device", "d"),
            record_context("acme", "devicf", "d"),
            record_context("acme", "device", "e"),
            record_context("acm", "edevice", "d"),
        ] {
            assert_eq!(open(&aad, &sealed_sample(), &opener), Err(RecordSealError::Authentication));
        }
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let aad = record_context("acme", "device", "d");
        let [opener, _] = decryption_secrets();
        let sealed = sealed_sample();

        // Don't flip bits in the second secret's copy of the data key. Decrypting with the first
        // secret doesn't use that copy, and so can't detect changes to it.
        let second_key_bits = (2 + WRAP_BYTES) * 8..(2 + 2 * WRAP_BYTES) * 8;
        for bit in (0..sealed.len() * 8).filter(|bit| !second_key_bits.contains(bit)) {
            let mut bytes = sealed.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(open(&aad, &bytes, &opener).is_err(), "bit {bit}");
        }

        for len in 0..sealed.len() {
            assert!(open(&aad, &sealed[..len], &opener).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn peppered_digest_differs_from_the_plain_digest_and_from_the_decryption_secret() {
        let pepper = Pepper::new([7; 16]).unwrap();
        assert_ne!(pepper.digest("WDJB"), digest("WDJB"));
        assert_ne!(pepper.digest("WDJB").0[..], RecordSecret::peppered(&pepper, "WDJB").0[..16]);
        assert!(Pepper::new([7; 15]).is_err());
    }

    /// Checks the independently generated test vector in `docs/reference/records.md`.
    #[test]
    fn seal_matches_the_documented_test_vector() {
        let page = include_str!("../../../../docs/reference/records.md");
        let (_, after_marker) = page.split_once("<!-- envelope vector -->").unwrap();
        let block = after_marker.split("```").nth(1).unwrap();
        let hex: String = block.split_whitespace().collect();

        let aad = record_context("acme", "device", "device code");
        let random: Vec<u8> = (0..KEY_BYTES as u8 + 3 * NONCE_BYTES as u8).collect();
        let envelope = seal(&aad, b"grant", &decryption_secrets(), &random);
        assert_eq!(jeton_types::text::hex::encode(&envelope), hex);

        for opener in &decryption_secrets() {
            assert_eq!(open(&aad, &envelope, opener).unwrap()[..], b"grant"[..]);
        }
    }
}
