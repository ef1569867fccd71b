//! Verifies tenants' signed access tokens (JWT) with public keys from files. The files are read at
//! startup and reloaded periodically, since authorization servers rotate their keys. If a reload
//! fails, the error is logged once, and the previous keys stay in use.
//!
//! A second `TokenVerifier` verifies the assertions of OAuth clients. There, each `tenant` is the
//! lookup key from `GatewayClient::keys_name` instead of a tenant's name.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use jeton_core::text::error_chain;
use jeton_server_base::files::reread;
use jeton_server_base::files::text::{self, TextError};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::{Map, Value};
use tracing::{error, info};

/// The setting for one file of public keys that verify a tenant's access tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenKeys {
    /// The tenant whose access tokens the keys verify.
    pub tenant: String,
    /// The path of the JWK set that the tenant's authorization server publishes.
    pub file: PathBuf,
    /// The required `iss`, if several issuers share the keys.
    pub issuer: Option<String>,
}

impl TokenKeys {
    /// Returns whether these keys apply to a token with this issuer.
    pub(crate) fn matches_issuer(&self, claims: &Map<String, Value>) -> bool {
        let issuer = claims.get("iss").and_then(Value::as_str);
        self.issuer.is_none() || self.issuer.as_deref() == issuer
    }
}

/// Why a file of keys can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeysError {
    /// The file can't be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The file is not text.
    #[error("cannot read {} as text", path.display())]
    Text {
        /// The file.
        path: PathBuf,
        /// The location and cause of the decoding error.
        #[source]
        source: TextError,
    },
    /// The file contains no key.
    #[error(
        "{} contains no public key that signs tokens: save the authorization server's JWK set \
         there, {{\"keys\":[…]}}",
        path.display()
    )]
    None {
        /// The file.
        path: PathBuf,
    },
}

/// Verifies tokens with the keys of all tenants. Clones share the keys.
#[derive(Clone, Default)]
pub struct TokenVerifier(Arc<[KeyFile]>);

/// A configured key file, with the keys that were last loaded from it.
struct KeyFile {
    config: TokenKeys,
    keys: ArcSwap<Vec<VerificationKey>>,
    /// Whether the last reload failed. This keeps the error from being logged repeatedly.
    has_reload_failed: AtomicBool,
}

struct VerificationKey {
    id: Option<String>,
    /// The only algorithm allowed with this key, if the JWK names a known one.
    algorithm: Option<KeyAlgorithm>,
    public_key: DecodingKey,
}

/// A JWK set (RFC 7517 §5).
#[derive(Deserialize)]
struct KeySet {
    /// The keys as raw JSON. Each is parsed separately, so that a key of an unknown type doesn't
    /// make the whole set invalid.
    keys: Vec<Value>,
}

/// The result of verifying a signature.
#[derive(Debug, PartialEq)]
pub(crate) enum Verification {
    /// Signed with one of the tenant's keys.
    Signed {
        /// The header's `typ`.
        kind: Option<String>,
        claims: Map<String, Value>,
    },
    /// The signature is invalid, so no recipient with the tenant's keys accepts the token.
    Forged,
    /// This node doesn't know the token's key, algorithm or issuer. The token may be genuine.
    Unknown,
}

impl VerificationKey {
    /// Returns whether this key matches the `alg` and `kid` in a token's header.
    fn may_have_signed(&self, algorithm: Algorithm, id: Option<&str>) -> bool {
        // Key ids are compared only if both the token and the key have one.
        if let (Some(presented), Some(expected)) = (id, self.id.as_deref())
            && presented != expected
        {
            return false;
        }
        self.public_key.family() == algorithm.family()
            && self.algorithm.is_none_or(|expected| expected == algorithm.into())
    }
}

/// Returns the public signature keys in a JWK set. Skips encryption keys and shared HMAC secrets.
fn parse_key_set(text: &str) -> Vec<VerificationKey> {
    let key_set = serde_json::from_str(text).unwrap_or(KeySet { keys: Vec::new() });
    key_set.keys.into_iter().filter_map(parse_signature_key).collect()
}

/// Parses one JWK. Returns `None` unless it is a public key for signatures.
fn parse_signature_key(key: Value) -> Option<VerificationKey> {
    let key: Jwk = serde_json::from_value(key).ok()?;
    if matches!(key.common.public_key_use, Some(PublicKeyUse::Encryption | PublicKeyUse::Other(_)))
    {
        return None;
    }
    let public_key = DecodingKey::from_jwk(&key).ok()?;
    if public_key.family() == AlgorithmFamily::Hmac {
        return None;
    }
    let algorithm =
        key.common.key_algorithm.filter(|algorithm| *algorithm != KeyAlgorithm::UNKNOWN_ALGORITHM);
    Some(VerificationKey { id: key.common.key_id, algorithm, public_key })
}

impl KeyFile {
    fn read(config: &TokenKeys) -> Result<Vec<VerificationKey>, KeysError> {
        let path = || config.file.clone();
        let bytes = text::read_bytes(&config.file)
            .map_err(|source| KeysError::Read { path: path(), source })?;
        let text =
            text::decode(&bytes).map_err(|source| KeysError::Text { path: path(), source })?;
        let keys = parse_key_set(&text);
        if keys.is_empty() { Err(KeysError::None { path: path() }) } else { Ok(keys) }
    }
}

impl TokenVerifier {
    /// Reads all configured files.
    pub fn open(configured: &[TokenKeys]) -> Result<Self, KeysError> {
        let key_files = configured.iter().map(|config| {
            let keys = ArcSwap::from_pointee(KeyFile::read(config)?);
            Ok(KeyFile { config: config.clone(), keys, has_reload_failed: AtomicBool::new(false) })
        });
        Ok(Self(key_files.collect::<Result<Vec<_>, _>>()?.into()))
    }

    /// Rereads all files.
    pub fn reload(&self) {
        for key_file in self.0.iter() {
            let tenant = &*key_file.config.tenant;
            match KeyFile::read(&key_file.config) {
                Ok(keys) => {
                    let key_ids = |keys: &[VerificationKey]| -> Vec<_> {
                        keys.iter().map(|key| key.id.clone()).collect()
                    };
                    if key_ids(&keys) != key_ids(&key_file.keys.load()) {
                        info!(tenant, keys = keys.len(), "new keys for access tokens were loaded");
                    }

                    key_file.keys.store(Arc::new(keys));
                    key_file.has_reload_failed.store(false, Ordering::Release);
                }
                Err(error) => {
                    let had_failed = key_file.has_reload_failed.swap(true, Ordering::AcqRel);
                    if !had_failed {
                        let reason = error_chain(&error);
                        error!(tenant, why = reason, "the keys of access tokens can't be reloaded");
                    }
                }
            }
        }
    }

    /// Reloads the key files periodically while a clone of the verifier exists.
    pub fn reload_periodically(&self) {
        if !self.0.is_empty() {
            reread::spawn_periodic(&self.0, |key_files| Self(key_files).reload());
        }
    }

    /// Verifies the signature of this tenant's token. The caller must check times and audience.
    pub(crate) fn verify(&self, tenant: &str, token: &str) -> Verification {
        let Ok(header) = jsonwebtoken::decode_header(token) else { return Verification::Unknown };

        let mut validation = Validation::new(header.alg);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;

        let mut has_matching_key = false;
        let mut is_other_issuer = false;
        for key_file in self.0.iter().filter(|key_file| key_file.config.tenant == tenant) {
            for key in key_file.keys.load().iter() {
                if !key.may_have_signed(header.alg, header.kid.as_deref()) {
                    continue;
                }
                has_matching_key = true;
                match jsonwebtoken::decode::<Map<String, Value>>(
                    token,
                    &key.public_key,
                    &validation,
                ) {
                    Ok(decoded) if key_file.config.matches_issuer(&decoded.claims) => {
                        return Verification::Signed {
                            kind: decoded.header.typ,
                            claims: decoded.claims,
                        };
                    }
                    Ok(_) => is_other_issuer = true,
                    Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
                    Err(_) => return Verification::Unknown,
                }
            }
        }

        // The token is forged only if some key fits its header and no such key verifies its
        // signature.
        if has_matching_key && !is_other_issuer {
            Verification::Forged
        } else {
            Verification::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two public keys on the curve P-256: the generator, and twice that point.
    const KEYS: [&str; 2] = [
        r#"{"kty":"EC","crv":"P-256","use":"sig","kid":"1",
            "x":"axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY",
            "y":"T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU"}"#,
        r#"{"kty":"EC","crv":"P-256","kid":"2",
            "x":"fPJ7GI0DT36KUjgDBLUaw8CJaeJ38hs1pgtI_EdmmXg",
            "y":"B3dVENuO0EApPZrGn3Qw27p9reY86YIpngS3nSJ4c9E"}"#,
    ];

    fn key_set_json(keys: &[&str]) -> String {
        format!("{{\"keys\":[{}]}}", keys.join(","))
    }

    #[test]
    fn unknown_and_non_signing_keys_are_skipped() {
        let parse_key_ids = |keys: &[&str]| -> Vec<_> {
            parse_key_set(&key_set_json(keys)).into_iter().filter_map(|key| key.id).collect()
        };
        let symmetric_key = r#"{"kty":"oct","k":"c2VjcmV0","kid":"3"}"#;
        let encryption_key = KEYS[0].replace("\"sig\"", "\"enc\"");
        assert_eq!(
            parse_key_ids(&[r#"{"kty":"new"}"#, "7", symmetric_key, KEYS[0], KEYS[1]]),
            ["1", "2"]
        );
        assert_eq!(parse_key_ids(&[&encryption_key]), [""; 0]);
        assert_eq!(parse_key_set("-----BEGIN PUBLIC KEY-----").len(), 0);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "an authorization server writes it")]
    fn reloading_an_invalid_key_file_keeps_the_previously_loaded_keys() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("keys");
        let key_configs =
            [TokenKeys { tenant: "acme".to_owned(), file: file.clone(), issuer: None }];
        assert!(matches!(TokenVerifier::open(&key_configs), Err(KeysError::Read { .. })));

        std::fs::write(&file, "{}").unwrap();
        assert!(matches!(TokenVerifier::open(&key_configs), Err(KeysError::None { .. })));

        std::fs::write(&file, key_set_json(&KEYS[..1])).unwrap();
        let verifier = TokenVerifier::open(&key_configs).unwrap();
        let key_count = || verifier.0[0].keys.load().len();

        // A reload picks up an added key.
        std::fs::write(&file, key_set_json(&KEYS)).unwrap();
        verifier.reload();
        assert_eq!(key_count(), 2);

        // A truncated file leaves the loaded keys in place.
        std::fs::write(&file, "half a fi").unwrap();
        verifier.reload();
        assert_eq!(key_count(), 2);
    }
}
