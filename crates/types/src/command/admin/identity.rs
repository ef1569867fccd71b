//! Identities that may call the store, and their permissions, as operators define them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::Violation;
use crate::command::check::check_count;
use crate::ids::{IdentityName, TenantId, UnixMs};
use crate::limits;

/// A set of permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// May use tokens, sessions, records and locks.
    AuthServer,
    /// May check access tokens, and watch revocations.
    ResourceServer,
    /// May read listings, but can't change anything or read the secrets that callers store.
    Auditor,
    /// May create backups.
    Backup,
    /// May manage members, tenants, settings and identities, but has no access to tokens.
    Operator,
    /// May look up users and revoke their logins.
    Support,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 6] = [
        Self::AuthServer,
        Self::ResourceServer,
        Self::Auditor,
        Self::Backup,
        Self::Operator,
        Self::Support,
    ];

    /// Returns the role's name as used in commands and files, such as `auth-server`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AuthServer => "auth-server",
            Self::ResourceServer => "resource-server",
            Self::Auditor => "auditor",
            Self::Backup => "backup",
            Self::Operator => "operator",
            Self::Support => "support",
        }
    }

    /// Returns whether the role can be granted for a single tenant. The other roles always apply to
    /// the whole cluster.
    #[must_use]
    pub fn is_of_tenants(self) -> bool {
        !matches!(self, Self::Backup | Self::Operator)
    }
}

/// A role, and the tenant in which it is valid.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// The role that is granted.
    pub role: Role,
    /// The tenant in which the role is valid. `None` if the role is valid in all tenants, or
    /// concerns the whole cluster.
    pub tenant: Option<TenantId>,
}

/// The SHA-256 hash of an API key. API keys are random, so a key can't be guessed from its hash.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Deserialize)]
pub struct KeyHash(pub [u8; 32]);

impl_redacted!(KeyHash);

/// A key that authenticates an identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The API key's number within its identity, starting at 1. If the key with the highest number
    /// is removed, a new key can get that number again.
    pub number: u32,
    /// The hash of the key's text.
    pub hash: KeyHash,
    /// When the key was added.
    pub made_at: UnixMs,
    /// When the key expires. `None` means never.
    pub ends_at: Option<UnixMs>,
}

/// An identity that may call the store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The DNS names or URIs that authenticate this identity. A caller's TLS client certificate
    /// must contain one of them.
    pub certificates: Vec<Arc<str>>,
    /// The API keys, oldest first.
    pub keys: Vec<ApiKey>,
    /// The granted roles, in ascending order.
    pub grants: Vec<Grant>,
}

/// See [`crate::command::Operation::SetIdentity`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetIdentity {
    /// The identity to change.
    pub name: IdentityName,
    /// The new definition. `None` deletes the identity.
    pub identity: Option<Identity>,
    /// The expected current version, or 0 if the identity must not exist yet.
    pub version: u64,
}

impl SetIdentity {
    /// Returns whether the new definition grants `role`.
    pub fn grants(&self, role: Role) -> bool {
        let Some(identity) = &self.identity else { return false };
        identity.grants.iter().any(|grant| grant.role == role)
    }

    /// Validates the fields.
    ///
    /// # Errors
    /// The [`Violation`] of the first invalid field.
    pub fn check(&self) -> Result<(), Violation> {
        let Some(identity) = &self.identity else { return Ok(()) };
        let Identity { certificates, keys, grants } = identity;

        check_count("certificates", certificates.len(), limits::IDENTITY_CERTIFICATES_MAX)?;
        check_count("keys", keys.len(), limits::IDENTITY_KEYS_MAX)?;
        check_count("grants", grants.len(), limits::IDENTITY_GRANTS_MAX)?;

        for name in certificates {
            let is_invalid = |c: char| c.is_whitespace() || c.is_control();
            if name.is_empty() || name.len() > limits::ID_BYTES_MAX || name.contains(is_invalid) {
                let problem = "contains an invalid name: use the certificate's DNS name or URI";
                return Err(Violation::new("certificates", problem));
            }
        }

        for grant in grants {
            if grant.tenant.is_some() && !grant.role.is_of_tenants() {
                let role = grant.role.name();
                let problem =
                    format!("names a tenant for {role}, which is about the whole cluster");
                return Err(Violation::new("grants", problem));
            }
        }

        Ok(())
    }
}

/// An identity as it is stored, together with its version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredIdentity {
    /// The identity.
    pub identity: Identity,
    /// The version of the stored identity. It starts at 1, and increases with each change.
    pub version: u64,
}
