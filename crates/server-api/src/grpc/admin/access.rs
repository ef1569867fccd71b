//! `AccessService`: manages identities, for operators.

use jeton_core::command::{Operation, SetIdentity};
use jeton_core::identity::{self, ApiKey, Identity, KeptIdentity};
use jeton_core::reply::Refusal;
use jeton_raft::Node;
use jeton_server_base::access::leader;
use jeton_server_base::calls::local_state::read_state;
use jeton_wire::identity::RequestedKey;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::{Failure, Violation, identity as wire, refusal};

use super::owned_streams::release_of_identity;
use crate::grpc::method_table::{Call, MethodResult, MethodTable};

pub fn methods(table: MethodTable) -> MethodTable {
    table.method(set_identity).method(remove_identity).method(list_identities).method(who_am_i)
}

async fn set_identity(call: Call<pb::SetIdentityRequest>) -> MethodResult<pb::SetIdentityResponse> {
    let asked = wire::asked(call.asked.identity.as_ref())?;
    let before = call.read_rows(|rows, _| identity::of(rows, &asked.name)).await?;
    let version = before.as_ref().map_or(0, |kept| kept.version);
    if version != asked.version {
        return Err(refusal::failure(Refusal::VersionMismatch { version }));
    }
    let changes_roles = before.as_ref().is_none_or(|kept| kept.identity.grants != asked.grants);
    let keys = before.map(|kept| kept.identity.keys).unwrap_or_default();
    let identity = Identity {
        keys: merged(&call.services.node, "identity.keys", &keys, &asked.keys)?,
        certificates: asked.certificates,
        grants: asked.grants,
    };
    let set = SetIdentity { name: asked.name.clone(), identity: Some(identity.clone()), version };
    let set = Operation::SetIdentity(Box::new(set));
    let mut streams = Vec::new();
    if changes_roles {
        // First release the streams that the new roles would reactivate.
        streams = release_of_identity(&call, &asked.name).await?;
    }
    let version = call.change(set).await?;
    if changes_roles {
        streams.extend(release_of_identity(&call, &asked.name).await?);
    }
    let identity = wire::to_pb(&asked.name, &KeptIdentity { identity, version });
    Ok(pb::SetIdentityResponse { identity: Some(identity), streams })
}

async fn remove_identity(
    call: Call<pb::RemoveIdentityRequest>,
) -> MethodResult<pb::RemoveIdentityResponse> {
    let name = wire::name("name", &call.asked.name)?;
    let set = SetIdentity { name: name.clone(), identity: None, version: call.asked.version };
    call.change(Operation::SetIdentity(Box::new(set))).await?;
    Ok(pb::RemoveIdentityResponse { streams: release_of_identity(&call, &name).await? })
}

async fn list_identities(
    call: Call<pb::ListIdentitiesRequest>,
) -> MethodResult<pb::ListIdentitiesResponse> {
    let all = call.read_rows(|rows, _| identity::identities(rows)).await?;
    let identities = all.iter().map(|(name, kept)| wire::to_pb(name, kept)).collect();
    Ok(pb::ListIdentitiesResponse { identities })
}

async fn who_am_i(call: Call<pb::WhoAmIRequest>) -> MethodResult<pb::WhoAmIResponse> {
    Ok(leader::response(call.services.access.who(&call.caller)?))
}

/// Returns the API keys of an updated identity or client: the retained keys, and the new keys with
/// the next free numbers.
pub fn merged(
    node: &Node,
    field: &str,
    before: &[ApiKey],
    asked: &[RequestedKey],
) -> Result<Vec<ApiKey>, Failure> {
    let made_at = read_state(node, |_, meta| Ok(meta.clock))?;
    let mut next = before.iter().map(|key| key.number).max().unwrap_or(0);
    let keys = asked.iter().map(|key| match *key {
        RequestedKey::New { hash, ends_at } => {
            next += 1;
            Ok(ApiKey { number: next, hash, made_at, ends_at })
        }
        RequestedKey::Kept { number, ends_at } => {
            let kept = before.iter().find(|key| key.number == number);
            let problem = || Violation::new(field, format!("has no number {number}"));
            Ok(ApiKey { ends_at, ..kept.ok_or_else(problem)?.clone() })
        }
    });
    keys.collect()
}
