//! `AccessService`: manages identities, for operators.
//!
//! An *identity* is a named account with certificates, API keys and roles. An update contains the
//! identity's current `version`, or 0 for a new identity. `Call::change` proposes the update, and
//! returns the new version. The method table has checked the caller's permission before a handler
//! runs.

use jeton_core::command::{Operation, SetIdentity};
use jeton_core::identity::{self, ApiKey, Identity, StoredIdentity};
use jeton_core::reply::Refusal;
use jeton_raft::Node;
use jeton_server_base::access::leader;
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::identity::RequestedKey;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::{Failure, Violation, identity as wire, refusal};

use super::owned_streams::release_identity_streams;
use crate::grpc::method_table::{Call, MethodResult, MethodTable};

pub fn methods(table: MethodTable) -> MethodTable {
    table.method(set_identity).method(remove_identity).method(list_identities).method(who_am_i)
}

async fn set_identity(call: Call<pb::SetIdentityRequest>) -> MethodResult<pb::SetIdentityResponse> {
    let requested_identity = wire::from_pb(call.request.identity.as_ref())?;
    let existing_identity =
        call.read_rows(|rows, _| identity::get(rows, &requested_identity.name)).await?;
    let version = existing_identity.as_ref().map_or(0, |stored| stored.version);
    if version != requested_identity.version {
        return Err(refusal::failure(Refusal::VersionMismatch { version }));
    }

    let changes_roles = existing_identity
        .as_ref()
        .is_none_or(|stored| stored.identity.grants != requested_identity.grants);
    let existing_keys = existing_identity.map(|stored| stored.identity.keys).unwrap_or_default();
    let identity = Identity {
        keys: merge_api_keys(
            &call.services.node,
            "identity.keys",
            &existing_keys,
            &requested_identity.keys,
        )?,
        certificates: requested_identity.certificates,
        grants: requested_identity.grants,
    };

    let set_identity = SetIdentity {
        name: requested_identity.name.clone(),
        identity: Some(identity.clone()),
        version,
    };
    let operation = Operation::SetIdentity(Box::new(set_identity));

    // The response lists the streams that this update takes away from the identity.
    let mut streams = Vec::new();
    if changes_roles {
        // Remove the identity as the owner of the Shared Signals streams that it can't access, both
        // before and after its roles change. Without the first pass, the new roles could reactivate
        // streams to which the identity had already lost access.
        streams = release_identity_streams(&call, &requested_identity.name).await?;
    }
    let new_version = call.change(operation).await?;
    if changes_roles {
        streams.extend(release_identity_streams(&call, &requested_identity.name).await?);
    }

    let identity =
        wire::to_pb(&requested_identity.name, &StoredIdentity { identity, version: new_version });
    Ok(pb::SetIdentityResponse { identity: Some(identity), streams })
}

async fn remove_identity(
    call: Call<pb::RemoveIdentityRequest>,
) -> MethodResult<pb::RemoveIdentityResponse> {
    let name = wire::name("name", &call.request.name)?;
    let remove_identity =
        SetIdentity { name: name.clone(), identity: None, version: call.request.version };
    call.change(Operation::SetIdentity(Box::new(remove_identity))).await?;
    Ok(pb::RemoveIdentityResponse { streams: release_identity_streams(&call, &name).await? })
}

async fn list_identities(
    call: Call<pb::ListIdentitiesRequest>,
) -> MethodResult<pb::ListIdentitiesResponse> {
    let stored_identities = call.read_rows(|rows, _| identity::identities(rows)).await?;
    let identities =
        stored_identities.iter().map(|(name, stored)| wire::to_pb(name, stored)).collect();
    Ok(pb::ListIdentitiesResponse { identities })
}

async fn who_am_i(call: Call<pb::WhoAmIRequest>) -> MethodResult<pb::WhoAmIResponse> {
    Ok(leader::who_am_i_response(call.services.access.resolve_identity(&call.caller)?))
}

/// Returns the API keys of an identity or OAuth client after an update. Each key is identified by a
/// number. Existing keys are kept only if the request lists them, and new keys are numbered after
/// the highest existing one. An unknown number is reported as an error in the request field
/// `field`.
pub fn merge_api_keys(
    node: &Node,
    field: &str,
    existing_keys: &[ApiKey],
    requested_keys: &[RequestedKey],
) -> Result<Vec<ApiKey>, Failure> {
    let made_at = read_state(node, |_, meta| Ok(meta.clock))?;
    let mut last_number = existing_keys.iter().map(|key| key.number).max().unwrap_or(0);
    let mut keys = Vec::new();
    for requested_key in requested_keys {
        match *requested_key {
            RequestedKey::New { hash, ends_at } => {
                last_number += 1;
                keys.push(ApiKey { number: last_number, hash, made_at, ends_at });
            }
            RequestedKey::Existing { number, ends_at } => {
                let Some(stored_key) = existing_keys.iter().find(|key| key.number == number) else {
                    return Err(Violation::new(field, format!("has no number {number}")).into());
                };
                keys.push(ApiKey { ends_at, ..stored_key.clone() });
            }
        }
    }
    Ok(keys)
}
