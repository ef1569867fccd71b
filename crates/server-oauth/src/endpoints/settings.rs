//! The clients of OAuth's endpoints in a node's settings.

use std::fmt;
use std::path::PathBuf;

use jeton_core::oauth_client::{OauthKind as ClientKind, Reach};
use subtle::ConstantTimeEq as _;

use crate::jwt::verify::TokenKeys;

/// A client of OAuth's endpoints.
#[derive(Debug, Clone, PartialEq)]
pub struct GatewayClient {
    /// Its `client_id`.
    pub id: String,
    /// The tenant whose tokens it knows.
    pub tenant: String,
    /// What it is.
    pub kind: ClientKind,
    /// Of its secret, which must have 128 bits of randomness or more. Public clients have none.
    pub secret_sha256: Option<SecretHash>,
    /// What it may revoke.
    pub revoke: Reach,
    /// What it may introspect.
    pub introspect: Reach,
    /// The kind of records that its tenant's reference access tokens are kept in.
    pub access_token_kind: Option<String>,
    /// A file with its public keys, a JWK set, if it signs who it is (`private_key_jwt`).
    pub keys: Option<PathBuf>,
    /// A DNS name or URI in its TLS certificate, if that shows who it is (`tls_client_auth`).
    pub certificate: Option<String>,
}

impl GatewayClient {
    /// The name under which its keys are looked up.
    pub(crate) fn keys_name(&self) -> String {
        format!("{:?} {:?}", self.tenant, self.id)
    }

    /// Where its keys are, if it has any.
    pub fn token_keys(&self) -> Option<TokenKeys> {
        let file = self.keys.clone()?;
        Some(TokenKeys { tenant: self.keys_name(), file, issuer: None })
    }
}

/// An identity provider whose `sub` of a user is that user's subject in a tenant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubjectIssuer {
    /// The tenant.
    pub tenant: String,
    /// The provider's `iss`.
    pub issuer: String,
}

/// SHA-256 of a client's secret. Can't be printed by accident, compared in constant time.
#[derive(Clone)]
pub struct SecretHash(pub [u8; 32]);
impl PartialEq for SecretHash {
    fn eq(&self, other: &Self) -> bool {
        self.0[..].ct_eq(&other.0[..]).into()
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(…)")
    }
}
