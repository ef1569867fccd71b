//! Converts caller identities between protobuf messages and core types. An identity is an account
//! for Jeton's own API, with credentials and roles.

use std::sync::Arc;

use jeton_types::identity::{ApiKey, Grant, Identity, KeyHash, Role, StoredIdentity};
use jeton_types::ids::{IdentityName, UnixMs};

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::admin_v1 as pb;

/// A caller identity, as decoded from an admin request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedIdentity {
    /// The identity's name.
    pub name: IdentityName,
    /// The certificate names that authenticate a caller as this identity.
    pub certificates: Vec<Arc<str>>,
    /// The identity's API keys. Only new keys carry a hash.
    pub keys: Vec<RequestedKey>,
    /// The roles that are granted to the identity.
    pub grants: Vec<Grant>,
    /// The expected current version, which detects concurrent changes.
    pub version: u64,
}

/// An API key or OAuth client secret, as decoded from an admin request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedKey {
    /// An existing key.
    Existing {
        /// The key's number.
        number: u32,
        /// When the key expires.
        ends_at: Option<UnixMs>,
    },
    /// A new key.
    New {
        /// The hash of the key's text.
        hash: KeyHash,
        /// When the key expires.
        ends_at: Option<UnixMs>,
    },
}

/// Decodes an identity's name.
///
/// # Errors
/// Returns a [`Violation`] if `field` is invalid.
pub fn name(field: &str, name: &str) -> Result<IdentityName, Violation> {
    IdentityName::new(name).map_err(|error| Violation::new(field, error.to_string()))
}

/// Decodes an identity.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn from_pb(identity: Option<&pb::Identity>) -> Result<RequestedIdentity, Violation> {
    let identity = crate::check::required("identity", identity)?;
    Ok(RequestedIdentity {
        name: name("identity.name", &identity.name)?,
        certificates: identity
            .certificates
            .iter()
            .map(|name| normalize_certificate_name(name))
            .collect(),
        keys: decode_keys("identity.keys", &identity.keys)?,
        grants: grants(&identity.grants)?,
        version: identity.version,
    })
}

/// Decodes a list of API keys or client secrets. `field` is the list's path in error messages.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn decode_keys(field: &str, keys: &[pb::ApiKey]) -> Result<Vec<RequestedKey>, Violation> {
    let keys = keys.iter().enumerate().map(|(index, key)| {
        let invalid = |problem: &str| Violation::new(&format!("{field}[{index}]"), problem);
        let ends_at = key.ends_at_unix_ms.map(UnixMs);
        // In a request, a new API key or client secret has the number 0 and a hash. An existing key
        // is identified by its number, and has no hash.
        match (key.number, &key.sha256[..]) {
            (0, hash) => {
                let hash = hash.try_into().map(KeyHash);
                let hash = hash.map_err(|_| invalid("is new: its sha256 must have 32 bytes"))?;
                Ok(RequestedKey::New { hash, ends_at })
            }
            (number, []) => Ok(RequestedKey::Existing { number, ends_at }),
            _ => Err(invalid("has a number and a hash: a new key must have no number")),
        }
    });
    keys.collect()
}

/// Normalizes a certificate name: DNS names become lower case, and URIs stay unchanged.
fn normalize_certificate_name(name: &str) -> Arc<str> {
    let is_uri = name.contains(':');
    if is_uri { Arc::from(name) } else { name.to_ascii_lowercase().into() }
}

impl ProtoConvert<i32> for Role {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::AuthServer => pb::Role::AuthServer,
            Self::ResourceServer => pb::Role::ResourceServer,
            Self::Auditor => pb::Role::Auditor,
            Self::Backup => pb::Role::Backup,
            Self::Operator => pb::Role::Operator,
            Self::Support => pb::Role::Support,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match pb::Role::try_from(number) {
            Ok(pb::Role::AuthServer) => Ok(Self::AuthServer),
            Ok(pb::Role::ResourceServer) => Ok(Self::ResourceServer),
            Ok(pb::Role::Auditor) => Ok(Self::Auditor),
            Ok(pb::Role::Backup) => Ok(Self::Backup),
            Ok(pb::Role::Operator) => Ok(Self::Operator),
            Ok(pb::Role::Support) => Ok(Self::Support),
            _ => Err(Violation::new("", "is missing or unknown")),
        }
    }
}

/// Decodes roles and their tenants, without duplicates.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn grants(grants: &[pb::Grant]) -> Result<Vec<Grant>, Violation> {
    let decode_grant = |(index, grant): (usize, &pb::Grant)| {
        let field = |name: &str| format!("identity.grants[{index}].{name}");
        let role = decode_field(&field("role"), grant.role)?;
        Ok(Grant { role, tenant: decode_field(&field("tenant"), grant.tenant.clone())? })
    };
    let mut grants: Vec<Grant> =
        grants.iter().enumerate().map(decode_grant).collect::<Result<_, Violation>>()?;
    grants.sort();
    grants.dedup();
    Ok(grants)
}

/// Encodes roles and their tenants.
#[must_use]
pub fn grants_to_pb(grants: &[Grant]) -> Vec<pb::Grant> {
    let encode_grant = |Grant { role, tenant }: &Grant| pb::Grant {
        role: role.to_wire(),
        tenant: tenant.to_wire(),
    };
    grants.iter().map(encode_grant).collect()
}

/// Encodes keys, without their hashes.
#[must_use]
pub fn keys_to_pb(keys: &[ApiKey]) -> Vec<pb::ApiKey> {
    let encode_key = |key: &ApiKey| pb::ApiKey {
        number: key.number,
        sha256: bytes::Bytes::new(),
        made_at_unix_ms: key.made_at.0,
        ends_at_unix_ms: key.ends_at.map(|at| at.0),
    };
    keys.iter().map(encode_key).collect()
}

/// Encodes an identity, without the hashes of its keys.
#[must_use]
pub fn to_pb(name: &IdentityName, stored: &StoredIdentity) -> pb::Identity {
    let StoredIdentity { identity: Identity { certificates, keys, grants }, version } = stored;
    pb::Identity {
        name: name.to_string(),
        certificates: certificates.iter().map(ToString::to_string).collect(),
        keys: keys_to_pb(keys),
        grants: grants_to_pb(grants),
        version: *version,
    }
}
