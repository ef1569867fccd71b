//! Encrypts the lines of the audit log. An encrypted line is still JSON, so log collectors accept
//! it:
//!
//! ```text
//!  {"jeton.sealed":"…"}     base64 of nonce (12 bytes) ‖ ciphertext ‖ tag (16 bytes), AES-256-GCM
//! ```
//!
//! The encryption key is derived from the log's MAC key. The MACs cover the plaintext.

use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jeton_core::command::KeyMaterial;

const LINE_PREFIX: &str = "{\"jeton.sealed\":\"";
const LINE_SUFFIX: &str = "\"}";

fn derive_cipher(key: &KeyMaterial) -> LessSafeKey {
    let secret = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.0), b"jeton/audit/lines/1");
    LessSafeKey::new(
        UnboundKey::new(&AES_256_GCM, secret.as_ref())
            .expect("an HMAC-SHA256 tag has the length of an AES-256 key"),
    )
}

/// Encrypts each line separately, with a random nonce. `key` is the MAC key of the log.
pub(super) fn seal(lines: &str, key: &KeyMaterial) -> io::Result<String> {
    let cipher = derive_cipher(key);
    let mut encrypted_lines = String::new();
    for line in lines.lines() {
        let mut nonce = [0; NONCE_LEN];
        getrandom::fill(&mut nonce).map_err(io::Error::other)?;

        let mut buffer = line.as_bytes().to_vec();
        cipher
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut buffer,
            )
            .map_err(io::Error::other)?;

        encrypted_lines += LINE_PREFIX;
        STANDARD.encode_string([&nonce[..], &buffer].concat(), &mut encrypted_lines);
        encrypted_lines += LINE_SUFFIX;
        encrypted_lines.push('\n');
    }
    Ok(encrypted_lines)
}

/// Decrypts a line. Returns `None` if it is plaintext, or was encrypted with another key.
pub fn open(line: &[u8], key: &KeyMaterial) -> Option<Vec<u8>> {
    let sealed = line.strip_prefix(LINE_PREFIX.as_bytes())?.strip_suffix(LINE_SUFFIX.as_bytes())?;
    let mut sealed = STANDARD.decode(sealed).ok()?;
    let (nonce, ciphertext) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    derive_cipher(key).open_in_place(nonce, Aad::empty(), ciphertext).ok().map(|line| line.to_vec())
}
