//! Secrets of OAuth clients.

use jeton_types::identity::KeyHash;
use zeroize::Zeroizing;

use crate::api_key::{generate_secret, hash};
use crate::entropy::{Entropy, EntropyError};

/// The prefix of new secrets, which lets secret scanners detect leaks.
const PREFIX: &str = "jsec_";

/// The secret that an OAuth client presents at `/oauth2/*`. Its `Debug` output hides the secret.
/// Call [`OauthSecret::reveal`] to get the text.
#[derive(Clone, PartialEq, Eq)]
pub struct OauthSecret(Zeroizing<String>);

impl OauthSecret {
    /// Generates a new secret of 256 random bits.
    ///
    /// # Errors
    /// [`EntropyError`] if the system provides no randomness.
    pub fn random(entropy: &dyn Entropy) -> Result<Self, EntropyError> {
        generate_secret(PREFIX, entropy).map(Self)
    }

    /// Returns the secret's text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns the secret's SHA-256 hash, which the cluster stores instead of the secret.
    #[must_use]
    pub fn hash(&self) -> KeyHash {
        hash(&self.0)
    }
}

// Not derived, so that no secret reaches a log.
impl std::fmt::Debug for OauthSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OauthSecret(…)")
    }
}
