//! The issuer that signs for a tenant, and its keys.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::Violation;
use crate::ids::{TenantId, UnixMs};
use crate::limits;

/// A secret that must never be printed: a private key, or the credential that authenticates the
/// sender to a receiver. It is erased from memory when dropped.
#[derive(Clone, PartialEq, Eq, Deserialize, zeroize::ZeroizeOnDrop)]
pub struct Hidden(pub Vec<u8>);

never_shown!(Hidden);

/// A signing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// `kid`, by which receivers look it up.
    pub id: Arc<str>,
    /// The private key: RSA, as in PKCS #1 (DER).
    pub private: Hidden,
    /// When it starts to sign. It is published before that.
    pub signs_from: UnixMs,
    /// When its publication ends; `None` as long as no other key has replaced it.
    pub ends_at: Option<UnixMs>,
}

/// The issuer that signs for a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// `iss` of everything that it signs.
    pub url: Arc<str>,
    /// The URL at which others reach the HTTP port of the nodes.
    pub endpoints: Arc<str>,
    /// Oldest first.
    pub keys: Vec<SigningKey>,
}

impl Issuer {
    /// The key that signs now: the newest one whose `signs_from` has passed.
    #[must_use]
    pub fn signs_at(&self, now: UnixMs) -> Option<&SigningKey> {
        let ready = self.keys.iter().rev().find(|key| key.signs_from <= now);
        ready.or(self.keys.first())
    }

    /// The keys that are published now.
    pub fn published_at(&self, now: UnixMs) -> impl Iterator<Item = &SigningKey> {
        self.keys.iter().filter(move |key| key.ends_at.is_none_or(|at| now < at))
    }
}

/// See [`crate::command::Operation::SetIssuer`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetIssuer {
    /// The issuer's tenant.
    pub tenant: TenantId,
    /// Its new definition; `None` deletes it.
    pub issuer: Option<Issuer>,
    /// The version that it must still have; 0 if it must not exist yet.
    pub version: u64,
}

impl SetIssuer {
    /// Validates the fields.
    ///
    /// # Errors
    /// The [`Violation`] of the first invalid field.
    pub fn check(&self) -> Result<(), Violation> {
        let Some(Issuer { url, endpoints, keys }) = &self.issuer else { return Ok(()) };
        check_address("url", url)?;
        if url.contains('?') {
            return Err(Violation::new("url", "has a query: leave it out"));
        }
        check_base("endpoints", endpoints)?;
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

/// Checks that a text is a URL that can be called.
pub(crate) fn check_address(field: &str, url: &str) -> Result<(), Violation> {
    let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let problem = match host {
        None => "must begin with https://",
        Some(host) if host.is_empty() || host.starts_with(['/', '?']) => "names no host",
        Some(_) if url.len() > limits::URL_BYTES_MAX => "is longer than 1024 bytes",
        Some(_) if !url.bytes().all(|byte| byte.is_ascii_graphic()) => {
            "contains a blank, or a character that must be escaped"
        }
        Some(host) if host.contains('#') => "has a fragment: leave it out",
        Some(host) if host.split(['/', '?']).next().is_some_and(|it| it.contains('@')) => {
            "names a user: leave that out"
        }
        Some(_) => return Ok(()),
    };
    Err(Violation::new(field, problem))
}

/// Checks that paths can be appended to a URL.
fn check_base(field: &str, url: &str) -> Result<(), Violation> {
    check_address(field, url)?;
    let problem = match url {
        _ if url.contains('?') => "has a query: leave it out",
        _ if url.ends_with('/') => "ends with a slash: leave it out",
        _ => return Ok(()),
    };
    Err(Violation::new(field, problem))
}

/// A stored issuer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptIssuer {
    /// The issuer.
    pub issuer: Issuer,
    /// The number of its changes, from 1.
    pub version: u64,
}
