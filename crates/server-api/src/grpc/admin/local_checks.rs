//! `ClusterService.SetLocalChecks`, and what a node reports about local checks.
//!
//! With *local checks*, a node confirms that a token or session is active from its own state,
//! without a read barrier. In return, each revocation waits until all members have applied it.

use std::collections::BTreeSet;

use jeton_core::command::{Operation, SetLocalChecks};
use jeton_core::ids::RecordKind;
use jeton_raft::NodeStatus;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::{Violation, check};

use crate::grpc::method_table::{Call, MethodResult};

/// The record kinds in which Jeton's framework adapters store access tokens and web sessions. Local
/// checks cover these kinds by default. Kinds that a refresh or a rate limiter overwrites are left
/// out on purpose, because each overwrite would have to wait for all members, as a revocation does.
const ADAPTER_RECORD_KINDS: [&str; 9] = [
    "auth-js:session",
    "authlib/access",
    "mcp/access",
    "oidc:AccessToken",
    "oidc:ClientCredentials",
    "opstorage/access",
    "session",
    "spring:access-token",
    "web/session",
];

pub(super) async fn set_local_checks(
    call: Call<pb::SetLocalChecksRequest>,
) -> MethodResult<pb::SetLocalChecksResponse> {
    let kinds = requested_kinds(&call.request)?;
    let local_checks = kinds.as_deref().map(to_pb);
    let setting = match kinds {
        Some(kinds) => SetLocalChecks::On(kinds),
        None => SetLocalChecks::Off,
    };

    let operation = Operation::SetLocalChecks(setting);
    call.permit.execute_operation(&call.services.node, operation, call.deadline).await?;
    Ok(pb::SetLocalChecksResponse { local_checks })
}

pub(super) fn to_pb(kinds: &[RecordKind]) -> pb::LocalChecks {
    pb::LocalChecks { record_kinds: kinds.iter().map(ToString::to_string).collect() }
}

/// Returns this node's statistics on local checks. All fields are unset if local checks are
/// disabled.
pub fn report(status: &NodeStatus) -> pb::MemberChecks {
    let checks = &status.local_checks;
    if !checks.setting.is_on {
        return pb::MemberChecks::default();
    }

    let latest_wait = checks.waits.latest;
    pb::MemberChecks {
        checks_local: Some(checks.answered_locally),
        checks_by_round: Some(checks.answered_by_round),
        awaited_node_id: latest_wait.map(|(node, _)| node),
        awaited_ms: latest_wait.map(|(_, elapsed)| elapsed.as_millis() as u64),
    }
}

/// Returns the record kinds that a request selects: the defaults, plus `record_kinds`, minus
/// `except_record_kinds`. Returns `None` if the request disables local checks.
fn requested_kinds(
    request: &pb::SetLocalChecksRequest,
) -> Result<Option<Vec<RecordKind>>, Violation> {
    let pb::SetLocalChecksRequest { enabled, record_kinds, except_record_kinds } = request;
    if !check::required("enabled", *enabled)? {
        return if record_kinds.is_empty() && except_record_kinds.is_empty() {
            Ok(None)
        } else {
            Err(Violation::new("enabled", "is false: leave out the kinds of records"))
        };
    }

    if let Some(unknown_kind) =
        except_record_kinds.iter().find(|kind| !ADAPTER_RECORD_KINDS.contains(&kind.as_str()))
    {
        let problem = format!("{unknown_kind:?} is not one of {}", ADAPTER_RECORD_KINDS.join(", "));
        return Err(Violation::new("except_record_kinds", problem));
    }

    let mut names: BTreeSet<&str> = record_kinds.iter().map(String::as_str).collect();
    names.extend(ADAPTER_RECORD_KINDS);
    names.retain(|name| !except_record_kinds.iter().any(|except| except == name));
    let kinds = names.into_iter().map(RecordKind::new).collect::<Result<_, _>>();
    kinds.map(Some).map_err(|error| Violation::new("record_kinds", error.to_string()))
}
