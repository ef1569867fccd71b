//! `TenantService`: tenants, their settings and keys, for operators.
//!
//! The method table has checked the caller's permission before a handler runs. A `TenantView` is a
//! tenant as a read returns it. Its login counts are not replicated, so the handlers add them from
//! this node's metrics.

use std::time::Duration;

use jeton_core::command::{Command, DeleteTenant, KeyMaterial, Operation};
use jeton_core::identity::{self, Role};
use jeton_core::ids::{Position, TenantId};
use jeton_core::limits::SWEEP_ROWS_MAX;
use jeton_core::read;
use jeton_core::reply::{Refusal, Success, TenantView};
use jeton_raft::Consistency;
use jeton_server_base::calls::failures;
use jeton_server_base::calls::local_state::{read_state, wait_for_read_point};
use jeton_server_base::resources::random::random;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::UnaryRequest;
use jeton_wire::{Failure, Violation, admin, check, decode, refusal, reply};
use tokio::time::Instant;

use crate::grpc::method_table::{Call, MethodResult, MethodTable};

/// Time that one call may spend removing the rows of a deleted tenant.
const DELETION_TIME_SLICE: Duration = Duration::from_millis(500);

pub fn methods(table: MethodTable) -> MethodTable {
    table
        .method(create_tenant)
        .method(set_tenant)
        .method(delete_tenant)
        .method_in_tenant(|request| Some(&request.tenant), get_tenant)
        .method(list_tenants)
        .method(rotate_tenant_key)
        .method(mark_key_compromised)
        .method(set_record_kind)
        .method_in_tenant(|request| Some(&request.tenant), list_record_kinds)
}

/// Proposes a command, and returns its log position and result. A refusal by the state machine
/// becomes a gRPC error, because this service's responses have no field for refusals.
async fn propose(
    call: &Call<impl UnaryRequest>,
    command: Command,
) -> Result<(Position, Success), Failure> {
    let reply = call.permit.propose(&call.services.node, command, call.deadline).await?;
    Ok((reply.position, reply.outcome.map_err(refusal::failure)?))
}

/// Reads a tenant at the given consistency.
async fn read_tenant(
    call: &Call<impl UnaryRequest>,
    name: &str,
    consistency: Consistency,
) -> Result<TenantView, Failure> {
    let tenant = check::tenant(name)?;
    wait_for_read_point(&call.services.node, consistency, call.deadline).await?;
    let view = read_state(&call.services.node, |rows, _| read::tenant(rows, &tenant))?;
    let view = view.ok_or_else(|| refusal::failure(Refusal::TenantUnknown))?;
    Ok(TenantView { logins: call.services.metrics.logins.for_tenant(&view.tenant), ..view })
}

/// Proposes a change to a tenant, and then reads the tenant. The result includes this change, and
/// possibly later ones.
async fn update_tenant(
    call: &Call<impl UnaryRequest>,
    name: &str,
    command: Command,
) -> Result<Option<pb::Tenant>, Failure> {
    let (position, _) = propose(call, command).await?;
    // The change is committed at this point, so a failed read must not look like a failed change.
    let result = read_tenant(call, name, Consistency::AtLeast(position)).await;
    result
        .map(|view| Some(admin::tenant_to_pb(&view)))
        .map_err(|failure| failures::result_unavailable(&failure))
}

async fn create_tenant(
    call: Call<pb::CreateTenantRequest>,
) -> MethodResult<pb::CreateTenantResponse> {
    let command = admin::create_tenant(&call.request, KeyMaterial(random()?))?;
    Ok(pb::CreateTenantResponse {
        tenant: update_tenant(&call, &call.request.tenant, command).await?,
    })
}

async fn set_tenant(call: Call<pb::SetTenantRequest>) -> MethodResult<pb::SetTenantResponse> {
    let command = admin::set_tenant(&call.request)?;
    Ok(pb::SetTenantResponse { tenant: update_tenant(&call, &call.request.tenant, command).await? })
}

async fn get_tenant(call: Call<pb::GetTenantRequest>) -> MethodResult<pb::GetTenantResponse> {
    let view = read_tenant(&call, &call.request.tenant, Consistency::Linearizable).await?;
    Ok(pb::GetTenantResponse { tenant: Some(admin::tenant_to_pb(&view)) })
}

async fn list_tenants(call: Call<pb::ListTenantsRequest>) -> MethodResult<pb::ListTenantsResponse> {
    let size = decode::page_size(call.request.page_size)? as usize;
    let cursor = match call.request.page_token.as_str() {
        "" => None,
        token => Some(TenantId::new(token).map_err(|_| {
            Violation::new("page_token", "is invalid: send the last page's next_page_token")
        })?),
    };

    // Read one extra tenant to find out whether there is a next page.
    let mut views =
        call.read_rows(|rows, _| read::tenants(rows, cursor.as_ref(), size + 1)).await?;
    let has_more = views.len() > size;
    views.truncate(size);
    let next_page_token = match views.last() {
        Some(last) if has_more => last.tenant.as_str().to_owned(),
        _ => String::new(),
    };

    let logins = call.services.metrics.logins.newest();
    for view in &mut views {
        view.logins = logins.as_ref().and_then(|counts| counts.get(&view.tenant).cloned());
    }
    let tenants = views.iter().map(admin::tenant_to_pb).collect();
    Ok(pb::ListTenantsResponse { tenants, next_page_token })
}

async fn delete_tenant(
    call: Call<pb::DeleteTenantRequest>,
) -> MethodResult<pb::DeleteTenantResponse> {
    let deletion_step =
        DeleteTenant { tenant: check::tenant(&call.request.tenant)?, rows_max: SWEEP_ROWS_MAX };
    if !call.request.forever {
        return Err(Violation::new("forever", "must be true: a deletion can't be undone").into());
    }
    check_redis_clients_keep_tenant(&call, &deletion_step.tenant).await?;

    // Remove the tenant's rows with a series of commands. If this call's time runs out first, the
    // response sets `more`, and the caller must repeat the call.
    let started_at = Instant::now();
    let mut removed_rows = 0;
    loop {
        let operation = Operation::DeleteTenant(deletion_step.clone());
        let step_outcome =
            call.permit.execute_operation(&call.services.node, operation, call.deadline).await?;
        let Success::Swept { reclaimed, more, .. } = step_outcome else {
            return Err(reply::internal_error("the reply does not fit the request"));
        };

        removed_rows += u64::from(reclaimed);
        if !more || started_at.elapsed() >= DELETION_TIME_SLICE {
            return Ok(pb::DeleteTenantResponse { removed: removed_rows, more });
        }
    }
}

/// Refuses to delete the tenant `default` if Redis clients could then silently switch to another
/// tenant. A Redis client that names no tenant uses `default`, and falls back to its identity's
/// only tenant.
async fn check_redis_clients_keep_tenant(
    call: &Call<impl UnaryRequest>,
    deleted_tenant: &TenantId,
) -> Result<(), Failure> {
    if deleted_tenant.as_str() != "default" {
        return Ok(());
    }

    for (name, stored) in call.read_rows(|rows, _| identity::identities(rows)).await? {
        let grants = stored.identity.grants.iter().filter(|grant| grant.role == Role::AuthServer);
        let tenants: Vec<_> = grants.filter_map(|grant| grant.tenant.as_ref()).collect();
        if tenants.len() > 1 && tenants.contains(&deleted_tenant) {
            let problem = format!(
                "is one of several in which {name} is auth-server, so its Redis clients could move \
                 into another: stop those, and withdraw that role first"
            );
            return Err(Violation::new("tenant", problem).into());
        }
    }
    Ok(())
}

async fn rotate_tenant_key(
    call: Call<pb::RotateTenantKeyRequest>,
) -> MethodResult<pb::RotateTenantKeyResponse> {
    let command = admin::rotate_tenant_key(&call.request, KeyMaterial(random()?))?;
    match propose(&call, command).await? {
        (_, Success::TenantKeyRotated { kid }) => {
            Ok(pb::RotateTenantKeyResponse { kid: u32::from(kid.0) })
        }
        _ => Err(reply::internal_error("the reply does not fit the request")),
    }
}

async fn mark_key_compromised(
    call: Call<pb::MarkKeyCompromisedRequest>,
) -> MethodResult<pb::MarkKeyCompromisedResponse> {
    propose(&call, admin::mark_key_compromised(&call.request)?).await?;
    Ok(pb::MarkKeyCompromisedResponse {})
}

async fn set_record_kind(
    call: Call<pb::SetRecordKindRequest>,
) -> MethodResult<pb::SetRecordKindResponse> {
    propose(&call, admin::set_record_kind(&call.request)?).await?;
    Ok(pb::SetRecordKindResponse {})
}

async fn list_record_kinds(
    call: Call<pb::ListRecordKindsRequest>,
) -> MethodResult<pb::ListRecordKindsResponse> {
    let tenant = read_tenant(&call, &call.request.tenant, Consistency::Linearizable).await?.tenant;
    let kinds = read_state(&call.services.node, |rows, _| read::record_kinds(rows, &tenant))?;
    let kinds = kinds
        .iter()
        .map(|(kind, settings, logins)| admin::record_kind_to_pb(kind, settings, *logins));
    Ok(pb::ListRecordKindsResponse { kinds: kinds.collect() })
}
