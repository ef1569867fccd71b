//! The message authentication code (MAC) of native tokens. It lets the store recognize every token
//! that it has ever issued, without storing the tokens.
//!
//! The MAC is an HMAC-SHA256 (RFC 2104) under the tenant's key, truncated to 16 bytes. It covers
//! the tenant, family, generation and the digest of the token's secret. A node verifies a presented
//! MAC before it proposes a command, and computes the new token's MAC after the command is applied.
//! The state machine never computes MACs.

use hmac::{Hmac, Mac as _};
use sha2::Sha256;

use crate::command::{KeyMaterial, PresentedNativeToken};
use crate::ids::{FamilyId, Generation, Kid, Mac, SecretDigest, TenantId, first_bytes};

/// Domain separator that distinguishes token MACs from other uses of a tenant's key.
const DOMAIN: &[u8] = b"jeton/mac/1";

/// Computes the MAC of a token.
#[must_use]
pub fn compute(
    key: &KeyMaterial,
    tenant: &TenantId,
    family: FamilyId,
    generation: Generation,
    digest: SecretDigest,
) -> Mac {
    token_mac(new_hmac(key), tenant, family, generation, digest)
}

fn token_mac(
    keyed_hmac: Hmac<Sha256>,
    tenant: &TenantId,
    family: FamilyId,
    generation: Generation,
    digest: SecretDigest,
) -> Mac {
    let tenant = tenant.as_str().as_bytes();
    let generation = generation.0.to_be_bytes();
    // Identifiers have at most 256 bytes, so the length fits into a `u16`.
    let tenant_len = (tenant.len() as u16).to_be_bytes();
    Mac(first_bytes(&finish_hmac(
        keyed_hmac,
        &[DOMAIN, &tenant_len, tenant, &family.0, &generation, &digest.0],
    )))
}

/// Computes the HMAC-SHA256 of the concatenated parts.
pub fn hmac(key: &KeyMaterial, parts: &[&[u8]]) -> [u8; 32] {
    finish_hmac(new_hmac(key), parts)
}

/// Returns an HMAC state that is initialized with `key`.
fn new_hmac(key: &KeyMaterial) -> Hmac<Sha256> {
    Hmac::new_from_slice(&key.0).expect("HMAC takes keys of any length")
}

fn finish_hmac(mut hmac: Hmac<Sha256>, parts: &[&[u8]]) -> [u8; 32] {
    parts.iter().for_each(|part| hmac.update(part));
    hmac.finalize().into_bytes().into()
}

/// A tenant's MAC keys, with which a node verifies and issues native tokens. `Debug` does not
/// reveal the keys.
#[derive(Debug, Clone)]
pub struct TenantKeys {
    tenant: TenantId,
    current: Kid,
    /// For each MAC key, an HMAC state that is already initialized with that key. Cloning this
    /// state avoids hashing the key again for every MAC, which saves 4 of 10 SHA-256 blocks.
    keys: Vec<(Kid, Hmac<Sha256>)>,
}

impl TenantKeys {
    /// Prepares a tenant's keys, which must be ordered from the oldest to the newest.
    pub fn new(tenant: TenantId, current: Kid, keys: Vec<(Kid, KeyMaterial)>) -> Self {
        let keys = keys.iter().map(|(kid, key)| (*kid, new_hmac(key))).collect();
        Self { tenant, current, keys }
    }

    /// Returns the id of the MAC key that is used for newly issued tokens.
    #[inline]
    #[must_use]
    pub fn current(&self) -> Kid {
        self.current
    }

    /// Returns a secret of the tenant for requests in which the node, rather than the caller,
    /// generates a family's first token. The node derives the new family from this secret. The
    /// secret depends only on the tenant's oldest MAC key, so a retry derives the same family even
    /// after a key rotation.
    #[must_use]
    pub fn pepper(&self) -> Option<[u8; 32]> {
        let (_, keyed_hmac) = self.keys.first()?;
        Some(finish_hmac(keyed_hmac.clone(), &[b"jeton/mint/1"]))
    }

    /// Verifies the token's `mac` in constant time. Returns `false` if the MAC is wrong, or if the
    /// tenant has no MAC key with the token's `kid`.
    #[must_use]
    pub fn verify(&self, token: &PresentedNativeToken, mac: &Mac) -> bool {
        self.mac(token.kid, token.family, token.generation, token.digest)
            .is_some_and(|expected| expected == *mac)
    }

    /// Computes the MAC of a token with the key `kid`; `None` if the tenant has no such key.
    #[must_use]
    pub fn mac(
        &self,
        kid: Kid,
        family: FamilyId,
        generation: Generation,
        digest: SecretDigest,
    ) -> Option<Mac> {
        let (_, keyed_hmac) = self.keys.iter().find(|(id, _)| *id == kid)?;
        Some(token_mac(keyed_hmac.clone(), &self.tenant, family, generation, digest))
    }
}
