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
    /// The DNS names and URIs that authenticate a caller as this identity. The caller's TLS
    /// certificate must contain one of them.
    pub certificates: Vec<String>,
    /// The identity's API keys, oldest first.
    pub keys: Vec<HeldKey>,
    /// The identity's permissions.
    pub grants: Vec<Grant>,
    /// The identity's version, which increases with each change. It is 0 if the identity has not
    /// been stored yet.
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

/// An event stream ([`Stream`](super::Stream), OpenID Shared Signals) that no longer has an owner,
/// because its owner was removed or lost the permission to own it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReleasedStream {
    /// The stream's tenant.
    pub tenant: String,
    /// The stream's id.
    pub id: String,
    /// Whether the cluster has also disabled the stream. It does so if the former owner had created
    /// the stream, or had changed where its events are sent.
    pub disabled: bool,
}

/// Decodes the response's list of Shared Signals streams that have lost their owner.
pub(super) fn decode_released_streams(streams: Vec<pb::ReleasedStream>) -> Vec<ReleasedStream> {
    let decode =
        |pb::ReleasedStream { tenant, id, disabled }| ReleasedStream { tenant, id, disabled };
    streams.into_iter().map(decode).collect()
}

/// The identity that a node has authenticated for this client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Caller {
    /// The identity's name. `None` if access control is off on the node, so that every caller has
    /// all permissions.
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

    fn to_pb(&self, new_key: Option<(&ApiKey, Option<UnixMs>)>) -> pb::Identity {
        pb::Identity {
            name: self.name.clone(),
            certificates: self.certificates.clone(),
            keys: encode_keys(&self.keys, new_key.map(|(key, ends_at)| (key.hash(), ends_at))),
            grants: jeton_wire::identity::grants_to_pb(&self.grants),
            version: self.version,
        }
    }

    fn from_pb(identity: pb::Identity) -> Result<Self, Error> {
        Ok(Self {
            grants: decode_grants(&identity.grants)?,
            keys: decode_keys(&identity.keys),
            name: identity.name,
            certificates: identity.certificates,
            version: identity.version,
        })
    }

    /// Gives the identity `role` in `tenant`, or in all tenants if `tenant` is `None`. The change
    /// takes effect when you store the identity with [`Admin::set_identity`].
    pub fn grant(&mut self, role: Role, tenant: Option<TenantId>) {
        let grant = Grant { role, tenant };
        if !self.grants.contains(&grant) {
            self.grants.push(grant);
        }
    }
}

/// Converts API keys or client secrets to protobuf: first the existing `keys`, and then `new_key`,
/// the hash and expiry time of a key to add. An existing key is identified by its number alone,
/// because the client doesn't have its hash.
pub(super) fn encode_keys(
    keys: &[HeldKey],
    new_key: Option<(KeyHash, Option<UnixMs>)>,
) -> Vec<pb::ApiKey> {
    let existing_keys = keys.iter().map(|key| pb::ApiKey {
        number: key.number,
        ends_at_unix_ms: key.ends_at.map(|at| at.0),
        ..pb::ApiKey::default()
    });
    let new_key = new_key.map(|(hash, ends_at)| pb::ApiKey {
        sha256: hash.0.to_vec().into(),
        ends_at_unix_ms: ends_at.map(|at| at.0),
        ..pb::ApiKey::default()
    });
    existing_keys.chain(new_key).collect()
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

fn decode_grants(grants: &[pb::Grant]) -> Result<Vec<Grant>, Error> {
    jeton_wire::identity::grants(grants).map_err(Error::protocol)
}

impl Admin {
    /// Returns all identities, sorted by name.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn identities(&self, deadline: impl Into<Deadline>) -> Result<Vec<Identity>, Error> {
        let request = pb::ListIdentitiesRequest {};
        let response = self.read(deadline, request).await?;
        response.identities.into_iter().map(Identity::from_pb).collect()
    }

    /// Creates or replaces an identity, and returns it as stored. The stored version must still
    /// equal [`Identity::version`]. `new_key` is an API key to add, with its optional expiry time.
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

    /// Creates or replaces an identity like [`Admin::set_identity`]. Returns the stored identity,
    /// and the Shared Signals streams that it owned but may no longer own after this change.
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

    /// Removes an identity, so that its certificates and API keys are no longer accepted. The
    /// stored version must still equal [`Identity::version`].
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

    /// Removes an identity, and returns the Shared Signals streams that it owned. The stored
    /// version must still equal [`Identity::version`].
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
        Ok(Caller { name, grants: decode_grants(&response.grants)? })
    }
}
