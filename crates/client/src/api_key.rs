//! API keys, which identify a client that has no certificate.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jeton_types::identity::KeyHash;
use sha2::{Digest as _, Sha256};
use tonic::metadata::{Ascii, MetadataValue};
use zeroize::Zeroizing;

use crate::entropy::{Entropy, EntropyError};

/// The prefix of every key.
const PREFIX: &str = "jkey_";
/// The maximum length of a key after its prefix.
const SECRET_BYTES_MAX: usize = 240;

/// An API key that authenticates a client. Its `Debug` output hides the key. Call
/// [`ApiKey::reveal`] to get the text.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey(Zeroizing<String>);

/// The text is not an API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not an API key: API keys begin with {PREFIX}, as `jeton access key add` prints them"
)]
pub struct NoApiKey;

impl ApiKey {
    /// Parses an API key. Ignores surrounding whitespace, quotes and a `Bearer` prefix.
    ///
    /// # Errors
    /// [`NoApiKey`] if the text is not an API key.
    pub fn new(text: &str) -> Result<Self, NoApiKey> {
        // U+FEFF is the byte order mark that some editors put at the start of a file.
        let text = text.trim_start_matches('\u{feff}').trim().trim_matches(['"', '\'', '`']);
        let text = match text.split_once(' ') {
            Some((scheme, key)) if scheme.eq_ignore_ascii_case("bearer") => key.trim(),
            _ => text,
        };

        let is_valid_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
        let secret = text.strip_prefix(PREFIX).ok_or(NoApiKey)?;
        if !secret.is_empty()
            && secret.len() <= SECRET_BYTES_MAX
            && secret.chars().all(is_valid_char)
        {
            Ok(Self(Zeroizing::new(text.to_owned())))
        } else {
            Err(NoApiKey)
        }
    }

    /// Generates a new key of 256 random bits.
    ///
    /// # Errors
    /// [`EntropyError`] if the system provides no randomness.
    pub fn random(entropy: &dyn Entropy) -> Result<Self, EntropyError> {
        generate_secret(PREFIX, entropy).map(Self)
    }

    /// Returns the key's text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the key's SHA-256 hash, which the cluster stores instead of the key.
    #[must_use]
    pub fn hash(&self) -> KeyHash {
        hash(&self.0)
    }
}

/// Generates a secret: `prefix` followed by 256 random bits in base64url.
pub(crate) fn generate_secret(
    prefix: &str,
    entropy: &dyn Entropy,
) -> Result<Zeroizing<String>, EntropyError> {
    let mut bytes = Zeroizing::new([0; 32]);
    entropy.fill(&mut *bytes)?;
    Ok(Zeroizing::new(format!("{prefix}{}", URL_SAFE_NO_PAD.encode(*bytes))))
}

/// Returns the SHA-256 hash of a secret, which the cluster stores instead of the secret.
pub(crate) fn hash(text: &str) -> KeyHash {
    KeyHash(Sha256::digest(text.as_bytes()).into())
}

// Not derived, so that no secret reaches a log.
impl std::fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ApiKey(…)")
    }
}

/// The source of the API key with which the client authenticates.
#[derive(Debug, Clone, Default)]
pub(crate) enum KeySource {
    #[default]
    None,
    Text(ApiKey),
    /// The file is read for each connection, so a new key applies from the next connection on.
    File(PathBuf),
}

impl KeySource {
    /// Returns the API key, or `None` if none is configured. If the key is in a file, each call
    /// reads the file again.
    pub(crate) fn key(&self) -> Result<Option<ApiKey>, String> {
        Ok(match self {
            Self::None => None,
            Self::Text(key) => Some(key.clone()),
            Self::File(path) => {
                // If the read below hangs, `_hang_guard` makes the process log which file it is
                // waiting for.
                let _hang_guard = jeton_tls::waiting::SlowCallGuard::for_file(path);
                let text = std::fs::read_to_string(path).map(Zeroizing::new);
                let text = text.map_err(|error| format!("{}: {error}", path.display()))?;
                Some(ApiKey::new(&text).map_err(|error| format!("{}: {error}", path.display()))?)
            }
        })
    }

    /// Returns the value of the header `authorization`.
    pub(crate) fn authorization_header(&self) -> Result<Option<MetadataValue<Ascii>>, String> {
        let Some(key) = self.key()? else { return Ok(None) };
        let text = Zeroizing::new(format!("Bearer {}", key.reveal()));
        // The conversion should never fail, because all characters of a key are valid in a header.
        let mut value = MetadataValue::try_from(text.as_str()).map_err(|e| e.to_string())?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entropy::SeededEntropy;

    #[test]
    fn pasted_keys_are_parsed_and_malformed_keys_are_rejected() {
        let key = ApiKey::random(&SeededEntropy::new(1)).unwrap();
        let text = key.reveal();
        // 256 bits take 43 characters in base64url.
        assert_eq!(text.len(), PREFIX.len() + 43);

        for pasted in [
            text.to_owned(),
            format!("{text}\n"),
            format!("\u{feff}{text}\r\n"),
            format!("\"{text}\""),
            format!("Bearer {text}"),
        ] {
            assert_eq!(ApiKey::new(&pasted).unwrap(), key, "{pasted}");
        }

        for other in ["", "jkey_", "jrt_abc", "jkey_a b", "jkey_é"] {
            assert_eq!(ApiKey::new(other), Err(NoApiKey), "{other}");
        }
        assert!(!format!("{key:?}").contains(&text[5..]));
    }
}
