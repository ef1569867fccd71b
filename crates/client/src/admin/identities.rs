//! Manages the identities of callers and their permissions.

use jeton_types::identity::{Grant, KeyHash, Role};
use jeton_types::ids::{TenantId, UnixMs};
use jeton_wire::pb::admin_v1 as pb;

use super::Admin;
use crate::api_key::ApiKey;
use crate::client::Deadline;
use crate::error::Error;
use crate::transport::retry::RetryPolicy;

/// A caller's identity, as the cluster stores it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// The identity's name.
    pub name: String,
    /// DNS names and URIs. The identity's certificate contains one of them.
    pub certificates: Vec<String>,
    /// The identity's API keys, oldest first.
    pub keys: Vec<HeldKey>,
    /// The identity's permissions.
    pub grants: Vec<Grant>,
    /// The number of changes; 0 if the identity doesn't exist yet.
    pub version: u64,
}

/// The metadata of an API key. The cluster does not store the key itself.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldKey {
    /// The key's sequence number within its identity.
    pub number: u32,
    /// When the key was added.
    pub made_at: UnixMs,
    /// When the key expires; `None` if it never does.
    pub ends_at: Option<UnixMs>,
}

/// A stream of Shared Signals that has lost its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReleasedStream {
    /// The stream's tenant.
    pub tenant: String,
    /// The stream's id.
    pub id: String,
    /// Whether the stream was disabled because its owner had created or redirected it.
    pub disabled: bool,
}

/// Decodes released streams from the cluster's response.
pub(super) fn decode_released_streams(streams: Vec<pb::ReleasedStream>) -> Vec<ReleasedStream> {
    let decode =
        |pb::ReleasedStream { tenant, id, disabled }| ReleasedStream { tenant, id, disabled };
    streams.into_iter().map(decode).collect()
}

/// The identity that a node has authenticated for this client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The identity's name; `None` if access control is off on the node, and everybody may do
    /// everything.
    pub name: Option<String>,
    /// The identity's permissions.
    pub grants: Vec<Grant>,
}

impl Identity {
    /// Creates an identity without permissions. [`Admin::set_identity`] stores it in the cluster.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    fn to_pb(&self, new: Option<(&ApiKey, Option<UnixMs>)>) -> pb::Identity {
        pb::Identity {
            name: self.name.clone(),
            certificates: self.certificates.clone(),
            keys: encode_keys(&self.keys, new.map(|(key, ends_at)| (key.hash(), ends_at))),
            grants: jeton_wire::identity::grants_to_pb(&self.grants),
            version: self.version,
        }
    }

    fn from_pb(identity: pb::Identity) -> Result<Self, Error> {
        Ok(Self {
            grants: grants(&identity.grants)?,
            keys: decode_keys(&identity.keys),
            name: identity.name,
            certificates: identity.certificates,
            version: identity.version,
        })
    }

    /// Grants a role, in one tenant or in all.
    pub fn grant(&mut self, role: Role, tenant: Option<TenantId>) {
        let grant = Grant { role, tenant };
        if !self.grants.contains(&grant) {
            self.grants.push(grant);
        }
    }
}

/// Encodes the existing `keys`, followed by the `new` key if there is one.
pub(super) fn encode_keys(
    keys: &[HeldKey],
    new: Option<(KeyHash, Option<UnixMs>)>,
) -> Vec<pb::ApiKey> {
    let existing = keys.iter().map(|key| pb::ApiKey {
        number: key.number,
        ends_at_unix_ms: key.ends_at.map(|at| at.0),
        ..pb::ApiKey::default()
    });
    let new = new.map(|(hash, ends_at)| pb::ApiKey {
        sha256: hash.0.to_vec().into(),
        ends_at_unix_ms: ends_at.map(|at| at.0),
        ..pb::ApiKey::default()
    });
    existing.chain(new).collect()
}

/// Decodes keys from the cluster's response.
pub(super) fn decode_keys(keys: &[pb::ApiKey]) -> Vec<HeldKey> {
    let decode = |key: &pb::ApiKey| HeldKey {
        number: key.number,
        made_at: UnixMs(key.made_at_unix_ms),
        ends_at: key.ends_at_unix_ms.map(UnixMs),
    };
    keys.iter().map(decode).collect()
}

fn grants(grants: &[pb::Grant]) -> Result<Vec<Grant>, Error> {
    jeton_wire::identity::grants(grants).map_err(Error::protocol)
}

impl Admin {
    /// Returns all identities, in order of names.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn identities(&self, deadline: impl Into<Deadline>) -> Result<Vec<Identity>, Error> {
        let request = pb::ListIdentitiesRequest {};
        let response = self.read(deadline, request).await?;
        response.identities.into_iter().map(Identity::from_pb).collect()
    }

    /// Creates or replaces an identity, if the cluster's copy is still at the same version.
    /// `new_key` adds a key, and sets when it expires.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ABORTED` if the identity was changed meanwhile, and the [common
    /// errors](Error#common-errors).
    pub async fn set_identity(
        &self,
        identity: &Identity,
        new_key: Option<(&ApiKey, Option<UnixMs>)>,
        deadline: impl Into<Deadline>,
    ) -> Result<Identity, Error> {
        Ok(self.set_identity_with_streams(identity, new_key, deadline).await?.0)
    }

    /// Creates or replaces an identity like [`Admin::set_identity`]. Returns the stored identity
    /// and the streams that it no longer owns.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ABORTED` if the identity was changed meanwhile, and the [common
    /// errors](Error#common-errors).
    pub async fn set_identity_with_streams(
        &self,
        identity: &Identity,
        new_key: Option<(&ApiKey, Option<UnixMs>)>,
        deadline: impl Into<Deadline>,
    ) -> Result<(Identity, Vec<ReleasedStream>), Error> {
        let request = pb::SetIdentityRequest { identity: Some(identity.to_pb(new_key)) };
        let response = self.call(RetryPolicy::Never, deadline, request).await?;
        Ok((
            Identity::from_pb(response.identity.unwrap_or_default())?,
            decode_released_streams(response.streams),
        ))
    }

    /// Removes an identity, if the cluster's copy is still at the same version. From then on its
    /// certificates and keys are not accepted.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ABORTED` if the identity was changed meanwhile, and the [common
    /// errors](Error#common-errors).
    pub async fn remove_identity(
        &self,
        identity: &Identity,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        self.remove_identity_with_streams(identity, deadline).await.map(drop)
    }

    /// Removes an identity if its version is unchanged, and returns the streams that it owned.
    ///
    /// # Errors
    /// [`Error::Failed`] with `ABORTED` if the identity was changed meanwhile, and the [common
    /// errors](Error#common-errors).
    pub async fn remove_identity_with_streams(
        &self,
        identity: &Identity,
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<ReleasedStream>, Error> {
        let name = identity.name.clone();
        let version = identity.version;
        let request = pb::RemoveIdentityRequest { name, version };
        Ok(decode_released_streams(self.call(RetryPolicy::Never, deadline, request).await?.streams))
    }

    /// Returns the identity that the responding node has authenticated for this client.
    ///
    /// # Errors
    /// [`Error::Failed`] with `UNAUTHENTICATED` if the node doesn't recognise the client, and the
    /// [common errors](Error#common-errors).
    pub async fn who_am_i(&self, deadline: impl Into<Deadline>) -> Result<Caller, Error> {
        let request = pb::WhoAmIRequest {};
        let response = self.read(deadline, request).await?;
        let name = Some(response.name).filter(|name| !name.is_empty());
        Ok(Caller { name, grants: grants(&response.grants)? })
    }
}
