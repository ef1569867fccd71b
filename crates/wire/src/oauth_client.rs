//! Converts clients of the OAuth endpoints between messages and core types.

use std::sync::Arc;

use jeton_types::ids::{ClientId, TenantId};
use jeton_types::oauth_client::{OauthClient, OauthKind, Reach, StoredOauthClient};

use crate::check::{self, Violation};
use crate::field::{ProtoConvert, decode_field};
use crate::identity::{self, RequestedKey};
use crate::pb::admin_v1 as pb;

/// An OAuth client, as decoded from an admin request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedClient {
    /// The tenant whose tokens the client uses.
    pub tenant: TenantId,
    /// The client's `client_id`.
    pub id: ClientId,
    /// The client's settings, without its secrets.
    pub client: OauthClient,
    /// The client's secrets. Only new secrets carry a hash.
    pub secrets: Vec<RequestedKey>,
    /// The expected current version, which detects concurrent changes.
    pub version: u64,
}

/// Decodes a client.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn from_pb(client: Option<&pb::OauthClient>) -> Result<RequestedClient, Violation> {
    let client = check::required("client", client)?;

    let kind = match pb::OauthClientKind::try_from(client.kind) {
        Ok(pb::OauthClientKind::ResourceServer) => {
            OauthKind::ResourceServer { audience: Arc::from(client.audience.as_str()) }
        }
        Ok(_) if !client.audience.is_empty() => {
            let problem = "is only for resource servers: leave it out";
            return Err(Violation::new("client.audience", problem));
        }
        Ok(pb::OauthClientKind::Unspecified) => OauthKind::Confidential,
        Ok(pb::OauthClientKind::Public) => OauthKind::Public,
        Err(_) => return Err(Violation::new("client.kind", "is unknown")),
    };

    let (tenant, id) = decode_ids(&client.tenant, &client.id, "client.")?;
    Ok(RequestedClient {
        tenant,
        id,
        client: OauthClient {
            kind,
            revoke: decode_field("client.revoke", client.revoke)?,
            introspect: decode_field("client.introspect", client.introspect)?,
            access_token_kind: decode_field(
                "client.access_token_kind",
                client.access_token_kind.clone(),
            )?,
            secrets: Vec::new(),
        },
        secrets: identity::decode_keys("client.secrets", &client.secrets)?,
        version: client.version,
    })
}

/// Decodes a client's tenant and id. `prefix` precedes their field paths in errors.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn decode_ids(tenant: &str, id: &str, prefix: &str) -> Result<(TenantId, ClientId), Violation> {
    let tenant = decode_field(&format!("{prefix}tenant"), tenant.to_owned())?;
    Ok((tenant, decode_field(&format!("{prefix}id"), id.to_owned())?))
}

/// Encodes the type of a client, and its audience if it has one.
#[must_use]
pub fn kind_to_pb(kind: &OauthKind) -> (pb::OauthClientKind, &str) {
    match kind {
        OauthKind::Confidential => (pb::OauthClientKind::Unspecified, ""),
        OauthKind::Public => (pb::OauthClientKind::Public, ""),
        OauthKind::ResourceServer { audience } => (pb::OauthClientKind::ResourceServer, audience),
    }
}

/// Converts which tokens a client may revoke or introspect: none, its own, or any.
impl ProtoConvert<i32> for Reach {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::None => pb::OauthReach::Unspecified,
            Self::Own => pb::OauthReach::Own,
            Self::Any => pb::OauthReach::Any,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match pb::OauthReach::try_from(number) {
            Ok(pb::OauthReach::Unspecified) => Ok(Self::None),
            Ok(pb::OauthReach::Own) => Ok(Self::Own),
            Ok(pb::OauthReach::Any) => Ok(Self::Any),
            _ => Err(Violation::new("", "is unknown")),
        }
    }
}

/// Encodes which tokens a client may act on.
#[must_use]
pub fn reach_to_pb(reach: Reach) -> i32 {
    reach.to_wire()
}

/// Encodes a client, without the hashes of its secrets.
#[must_use]
pub fn to_pb(tenant: &TenantId, id: &ClientId, stored: &StoredOauthClient) -> pb::OauthClient {
    let StoredOauthClient { client, version } = stored;
    let OauthClient { kind, revoke, introspect, access_token_kind, secrets } = client;
    let (kind, audience) = kind_to_pb(kind);
    pb::OauthClient {
        tenant: tenant.to_string(),
        id: id.to_string(),
        kind: kind.into(),
        audience: audience.to_owned(),
        revoke: revoke.to_wire(),
        introspect: introspect.to_wire(),
        access_token_kind: access_token_kind.to_wire(),
        secrets: identity::keys_to_pb(secrets),
        version: *version,
    }
}
