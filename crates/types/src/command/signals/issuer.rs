//! A tenant's issuer: the URL and keys with which it signs security events and token status lists.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::Violation;
use crate::ids::{TenantId, UnixMs};
use crate::limits;

/// A secret that must never be printed: a private key, or the credential that authenticates the
/// sender to a receiver. It is erased from memory when dropped.
#[derive(Clone, PartialEq, Eq, Deserialize, zeroize::ZeroizeOnDrop)]
#[serde(rename = "Hidden")]
pub struct SecretBytes(pub Vec<u8>);

impl_redacted!(SecretBytes);

/// A signing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The key id (`kid`), by which receivers look up the key.
    pub id: Arc<str>,
    /// The private key, DER-encoded: PKCS #1 for RS256, and PKCS #8 for all other algorithms.
    pub private: SecretBytes,
    /// When the issuer starts signing with this key. The public key is already published before
    /// that time.
    pub signs_from: UnixMs,
    /// When the key stops being published; `None` until another key replaces it.
    pub ends_at: Option<UnixMs>,
}

/// The URLs and keys with which a tenant signs its events and status lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// The `iss` claim of everything that the issuer signs.
    pub url: Arc<str>,
    /// The base URL under which external services reach the nodes' HTTP port.
    pub endpoints: Arc<str>,
    /// The signing keys, oldest first.
    pub keys: Vec<SigningKey>,
}

impl Issuer {
    /// Returns the newest key whose `signs_from` has passed, or else the oldest key.
    #[must_use]
    pub fn signing_key_at(&self, now: UnixMs) -> Option<&SigningKey> {
        let newest_usable = self.keys.iter().rev().find(|key| key.signs_from <= now);
        newest_usable.or(self.keys.first())
    }

    /// Returns the keys that are published at `now`.
    pub fn published_keys_at(&self, now: UnixMs) -> impl Iterator<Item = &SigningKey> {
        self.keys.iter().filter(move |key| key.ends_at.is_none_or(|at| now < at))
    }
}

/// The arguments of [`crate::command::Operation::SetIssuer`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetIssuer {
    /// The issuer's tenant.
    pub tenant: TenantId,
    /// The new definition; `None` deletes the issuer.
    pub issuer: Option<Issuer>,
    /// The expected current version; 0 if the issuer must not exist yet.
    pub version: u64,
}

impl SetIssuer {
    /// Validates the fields.
    ///
    /// # Errors
    /// The [`Violation`] of the first invalid field.
    pub fn check(&self) -> Result<(), Violation> {
        let Some(Issuer { url, endpoints, keys }) = &self.issuer else { return Ok(()) };

        check_url("url", url)?;
        if url.contains('?') {
            return Err(Violation::new("url", "has a query: leave it out"));
        }
        check_base_url("endpoints", endpoints)?;

        let len = keys.len();
        let max = limits::SIGNING_KEYS_MAX;
        if len > max {
            let problem =
                format!("has {len} entries, and the limit is {max}: some have yet to end");
            return Err(Violation::new("keys", problem));
        }
        if keys.is_empty() {
            return Err(Violation::new("keys", "is empty: nothing could be signed"));
        }
        if keys.iter().any(|key| key.id.is_empty() || key.id.len() > limits::ID_BYTES_MAX) {
            return Err(Violation::new("key_id", "must have 1 to 256 bytes"));
        }

        Ok(())
    }
}

/// Checks that `url` is a usable HTTP or HTTPS URL.
pub(crate) fn check_url(field: &str, url: &str) -> Result<(), Violation> {
    let Some(after_scheme) = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))
    else {
        return Err(Violation::new(field, "must begin with https://"));
    };
    let authority = after_scheme.split(['/', '?']).next().unwrap_or_default();

    let problem = if authority.is_empty() {
        "names no host"
    } else if url.len() > limits::URL_BYTES_MAX {
        "is longer than 1024 bytes"
    } else if !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        "contains a space, or a character that must be escaped"
    } else if after_scheme.contains('#') {
        "has a fragment: leave it out"
    } else if authority.contains('@') {
        "contains a user name: leave it out"
    } else {
        return Ok(());
    };
    Err(Violation::new(field, problem))
}

/// Checks that `url` is valid and that a path can be appended to it: it must have neither a query
/// nor a trailing slash.
fn check_base_url(field: &str, url: &str) -> Result<(), Violation> {
    check_url(field, url)?;
    if url.contains('?') {
        return Err(Violation::new(field, "has a query: leave it out"));
    }
    if url.ends_with('/') {
        return Err(Violation::new(field, "ends with a slash: leave it out"));
    }
    Ok(())
}

/// A stored issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIssuer {
    /// The issuer.
    pub issuer: Issuer,
    /// The version, which starts at 1 and grows with each change.
    pub version: u64,
}
