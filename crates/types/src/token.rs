//! The text format of native refresh tokens, which Jeton defines. By contrast, an *opaque* token is
//! any string that the authorization server generates.
//!
//! ```text
//!  jrt_ base64url( version │ kid │ tenant tag │ family │ generation │ secret │ mac )
//!                     1       2       4          16         8          32      16   = 79 bytes
//! ```
//!
//! Integers are big endian. The text must be canonical base64url (RFC 4648 §5) without padding.
//! Client libraries never send the text to the store: they parse it and send the secret's digest.

pub mod mac;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::{ZeroizeOnDrop, Zeroizing};

use crate::command::PresentedNativeToken;
use crate::ids::{FamilyId, Generation, Kid, Mac, SecretDigest, TenantId, first_bytes};

/// The prefix of every native token, by which secret scanners can find it.
pub const PREFIX: &str = "jrt_";
/// The version of the layout: the first byte.
pub const VERSION: u8 = 1;
/// Number of bytes of a token before base64url.
pub const TOKEN_BYTES: usize = 79;
// The offset of each field in the decoded bytes. The version is at offset 0.
const KID_OFFSET: usize = 1;
const TAG_OFFSET: usize = 3;
const FAMILY_OFFSET: usize = 7;
const GENERATION_OFFSET: usize = 23;
const SECRET_OFFSET: usize = 31;
const MAC_OFFSET: usize = 63;

/// Number of characters of a token's text. Base64 encodes three bytes as four characters, and the
/// two padding characters at the end are omitted.
pub const TEXT_CHARS: usize = PREFIX.len() + TOKEN_BYTES.div_ceil(3) * 4 - 2;

/// Shortest text of an opaque token, in bytes: 128 bits in base64url.
pub const OPAQUE_BYTES_MIN: usize = 22;
/// Longest text of an opaque token, in bytes.
pub const OPAQUE_BYTES_MAX: usize = 4_096;

/// Returns the digest by which the store finds an opaque token: the first 16 bytes of the SHA-256
/// of its text. `None` if the text is too short or too long for a token.
#[must_use]
pub fn opaque_digest(text: &str) -> Option<SecretDigest> {
    let has_valid_length = (OPAQUE_BYTES_MIN..=OPAQUE_BYTES_MAX).contains(&text.len());
    has_valid_length.then(|| SecretDigest(first_bytes(&Sha256::digest(text.as_bytes()))))
}

/// Why a text is not a native token. Never contains any part of the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// The text does not begin with `jrt_`, the prefix of native tokens.
    #[error("not a native token: it does not begin with {PREFIX}")]
    Prefix,
    /// The text is too short or too long.
    #[error("a native token has {TEXT_CHARS} characters, this text has {chars}")]
    Length {
        /// The number of characters of the text.
        chars: usize,
    },
    /// The text is not canonical base64url.
    #[error("not base64url without padding")]
    Encoding,
    /// The token was created by a later release.
    #[error("token version {found} is not known: this release reads {VERSION}")]
    Version {
        /// The version found.
        found: u8,
    },
}

/// The secret part of a token: 32 random bytes. It is erased from memory when dropped, can't be
/// printed, and is compared in constant time.
#[derive(Clone, ZeroizeOnDrop)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Wraps 32 random bytes.
    #[inline]
    #[must_use]
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the secret bytes for key derivation. Never store them.
    #[inline]
    #[must_use]
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the first 16 bytes of the secret's SHA-256. The store only has this digest.
    #[must_use]
    pub fn digest(&self) -> SecretDigest {
        SecretDigest(first_bytes(&Sha256::digest(self.0)))
    }
}

impl PartialEq for Secret {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.0[..].ct_eq(&other.0[..]).into()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// A token's text. It is erased from memory when dropped, and can't be printed by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct TokenText(Zeroizing<String>);

impl TokenText {
    /// Returns the token's plain text, to be sent to its OAuth client.
    #[inline]
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenText(…)")
    }
}

/// The parts of a native refresh token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NativeToken {
    /// The id of the MAC key.
    pub kid: Kid,
    /// A short hash of the tenant's name: see [`tenant_tag`]. With this hash, a token that is
    /// presented to the wrong tenant can be rejected without reading any row.
    pub tenant_tag: [u8; 4],
    /// The family that the token belongs to.
    pub family: FamilyId,
    /// The token's number within its family.
    pub generation: Generation,
    /// The secret, which only the holder has.
    pub secret: Secret,
    /// The MAC with which the cluster authenticates the token. It covers the secret's digest
    /// instead of the secret itself.
    pub mac: Mac,
}

impl NativeToken {
    /// Parses a token. Does not verify its MAC.
    ///
    /// # Errors
    /// [`TokenError`] if the text is not the canonical form of a native token.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let body = text.strip_prefix(PREFIX).ok_or(TokenError::Prefix)?;
        if text.len() != TEXT_CHARS {
            return Err(TokenError::Length { chars: text.chars().count() });
        }

        let mut bytes = Zeroizing::new([0; TOKEN_BYTES]);
        let len =
            URL_SAFE_NO_PAD.decode_slice(body, &mut bytes[..]).map_err(|_| TokenError::Encoding)?;
        if len != TOKEN_BYTES {
            return Err(TokenError::Encoding);
        }
        if bytes[0] != VERSION {
            return Err(TokenError::Version { found: bytes[0] });
        }

        Ok(Self {
            kid: Kid(u16::from_be_bytes(first_bytes(&bytes[KID_OFFSET..]))),
            tenant_tag: first_bytes(&bytes[TAG_OFFSET..]),
            family: FamilyId(first_bytes(&bytes[FAMILY_OFFSET..])),
            generation: Generation(u64::from_be_bytes(first_bytes(&bytes[GENERATION_OFFSET..]))),
            secret: Secret(first_bytes(&bytes[SECRET_OFFSET..])),
            mac: Mac(first_bytes(&bytes[MAC_OFFSET..])),
        })
    }

    /// Formats the token as text.
    #[must_use]
    pub fn format(&self) -> TokenText {
        let mut bytes = Zeroizing::new([0; TOKEN_BYTES]);
        bytes[0] = VERSION;
        bytes[KID_OFFSET..TAG_OFFSET].copy_from_slice(&self.kid.0.to_be_bytes());
        bytes[TAG_OFFSET..FAMILY_OFFSET].copy_from_slice(&self.tenant_tag);
        bytes[FAMILY_OFFSET..GENERATION_OFFSET].copy_from_slice(&self.family.0);
        bytes[GENERATION_OFFSET..SECRET_OFFSET].copy_from_slice(&self.generation.0.to_be_bytes());
        bytes[SECRET_OFFSET..MAC_OFFSET].copy_from_slice(&self.secret.0);
        bytes[MAC_OFFSET..].copy_from_slice(&self.mac.0);

        // Reserve the full length up front. A reallocation would leave parts of the secret in freed
        // memory.
        let mut text = Zeroizing::new(String::with_capacity(TEXT_CHARS));
        text.push_str(PREFIX);
        URL_SAFE_NO_PAD.encode_string(&bytes[..], &mut text);
        TokenText(text)
    }

    /// Returns the token's fields in the form that is sent to the store, where a digest replaces
    /// the secret. Also returns the token's MAC.
    #[must_use]
    pub fn presented(&self) -> (PresentedNativeToken, Mac) {
        let token = PresentedNativeToken {
            kid: self.kid,
            family: self.family,
            generation: self.generation,
            digest: self.secret.digest(),
        };
        (token, self.mac)
    }
}

/// Returns the four bytes that identify a tenant in its tokens: a SHA-256 prefix, which is neither
/// secret nor unique.
#[must_use]
pub fn tenant_tag(tenant: &TenantId) -> [u8; 4] {
    let hash = Sha256::new().chain_update(b"jeton/tenant-tag/1").chain_update(tenant.as_str());
    first_bytes(&hash.finalize())
}
