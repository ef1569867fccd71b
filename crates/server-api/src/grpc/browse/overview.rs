//! Console queries that work even during an outage: the caller's tenants and the cluster's health.

use std::time::Duration;

use jeton_core::ids::TenantId;
use jeton_core::level::Level;
use jeton_core::{limits, read};
use jeton_raft::{HealthProblem, MemberStatus, NodeStatus, Severity};
use jeton_server_base::access::REVOKE_WITHOUT_SUBJECT;
use jeton_server_base::calls::local_state::read_state;
use jeton_server_base::calls::{failures, relay};
use jeton_server_base::metrics::traffic;
use jeton_server_base::services::Services;
use jeton_wire::Failure;
use jeton_wire::operation::OperationKind;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::UnaryRequest as _;
use tokio::time::Instant;

use crate::grpc::method_table::{Call, MethodResult};

/// Timeout for collecting the other members' overviews.
const MEMBER_QUERY_TIMEOUT: Duration = Duration::from_millis(800);

/// Returns the caller's name, the tenants that it may browse, and its permissions in each.
pub(super) async fn get_viewer(
    call: Call<pb::GetViewerRequest>,
) -> MethodResult<pb::GetViewerResponse> {
    let node = &call.services.node;
    let access = &call.services.access;
    let identity = access.resolve_identity(&call.caller)?;
    let is_allowed =
        |path, tenant: Option<&TenantId>| access.check(path, &call.caller, tenant).is_ok();

    // Collect the tenants in which the caller has a role. A cluster-wide grant has no tenant, which
    // makes `collect` return `None`. A caller without an identity also yields `None`. Only in those
    // two cases is the list of all tenants read from the state.
    let granted_tenants: Option<Vec<TenantId>> = match &identity {
        Some(viewer) => viewer.grants.iter().map(|grant| grant.tenant.clone()).collect(),
        None => None,
    };
    let mut names: Vec<TenantId> = match granted_tenants {
        Some(granted) => granted,
        None => {
            let all_tenants =
                read_state(node, |rows, _| read::tenants(rows, None, limits::TENANTS_MAX))?;
            all_tenants.into_iter().map(|view| view.tenant).collect()
        }
    };
    names.sort();
    names.dedup();
    names.retain(|name| is_allowed(pb::FindSubjectsRequest::PATH, Some(name)));

    let tenants = names.iter().map(|name| pb::ViewedTenant {
        tenant: name.to_string(),
        may_end: is_allowed(OperationKind::RevokeWhere.path(), Some(name)),
        may_end_many: is_allowed(REVOKE_WITHOUT_SUBJECT, Some(name)),
    });
    Ok(pb::GetViewerResponse {
        name: identity.map(|viewer| viewer.name.to_string()).unwrap_or_default(),
        tenants: tenants.collect(),
        may_read_settings: is_allowed(pb::ListTenantsRequest::PATH, None),
    })
}

/// Returns the cluster's health and traffic, merged from all members that respond in time.
pub(super) async fn get_overview(
    call: Call<pb::GetOverviewRequest>,
) -> MethodResult<pb::GetOverviewResponse> {
    let services = &call.services;
    if call.request.check_restart {
        repeat_restart_checks(services, call.deadline).await?;
    }

    let deadline = call.deadline.min(Instant::now() + MEMBER_QUERY_TIMEOUT);
    let now = services.metrics.traffic.now();

    let mut merged_overview = local_overview(services);
    let request = pb::GetOverviewRequest::default();
    let member_responses = relay::call_other_members(&services.node, &request, deadline).await;
    for overview in member_responses.into_iter().filter_map(|(_, overview)| overview) {
        merged_overview.members.extend(overview.members);
        merged_overview.samples.extend(overview.samples);
        merged_overview.backup_at_unix_ms =
            merged_overview.backup_at_unix_ms.max(overview.backup_at_unix_ms);
    }

    let status = services.status();
    let members =
        status.members.iter().map(|member| member_state(&status, member, &merged_overview.members));
    let members: Vec<_> = members.collect();
    let (severity, summary) = summarize_health(&status, &members);
    let counts = services.metrics.logins.newest();
    Ok(pb::GetOverviewResponse {
        severity: severity.into(),
        summary: summary.to_owned(),
        members,
        samples: traffic::sum(merged_overview.samples, now),
        active_logins: counts
            .as_ref()
            .map(|tenants| tenants.values().map(|tenant| tenant.families).sum()),
        active_sessions: counts
            .as_ref()
            .map(|tenants| tenants.values().map(|tenant| tenant.sessions).sum()),
        backup_at_unix_ms: merged_overview.backup_at_unix_ms,
        at_unix_ms: now.0,
    })
}

/// Refreshes the findings on which `jeton cluster check --can-stop` relies.
async fn repeat_restart_checks(services: &Services, deadline: Instant) -> Result<(), Failure> {
    for check in [&services.file_check, &services.restart_check].into_iter().flatten() {
        if !check.request_and_wait(deadline).await {
            return Err(failures::timed_out());
        }
    }
    Ok(())
}

/// Returns this node's contribution to the cluster overview.
pub fn local_overview(services: &Services) -> pb::GetOverviewResponse {
    // The severity `Unspecified` means that there is no problem.
    let (severity, state) = if services.status().ready() {
        (pb::Severity::Unspecified, "healthy")
    } else {
        (pb::Severity::Critical, "not serving")
    };
    let node_id = services.node.id();
    let severity = severity.into();
    pb::GetOverviewResponse {
        members: vec![pb::MemberState { node_id, severity, state: state.into(), counted: true }],
        samples: services.metrics.traffic.local_samples(),
        backup_at_unix_ms: services.metrics.backed_up_until_ms(),
        ..Default::default()
    }
}

/// Combines a member's self-reported state with this node's view of that member.
fn member_state(
    status: &NodeStatus,
    member: &MemberStatus,
    reports: &[pb::MemberState],
) -> pb::MemberState {
    let report = reports.iter().find(|state| state.node_id == member.id);
    let problem = status.problems.iter().find(|problem| match problem {
        HealthProblem::SelfReported { node: None, .. } => member.id == status.node,
        other => other.node() == Some(member.id),
    });

    if let Some(report) = report
        && report.severity() == pb::Severity::Critical
    {
        return report.clone();
    }

    // Members below this feature level never report their state, so a missing report is expected.
    let should_report = member.health.level.is_none_or(|level| level >= Level::OF_MEMBER_REPORTS.0);
    let (severity, state) = if report.is_none() && member.reachable != Some(true) {
        (pb::Severity::Critical, "unreachable")
    } else if report.is_none() && should_report {
        (pb::Severity::Warning, "not answering")
    } else if let Some(problem) = problem {
        (pb::Severity::Warning, problem.kind().name().trim_start_matches("member_"))
    } else {
        (pb::Severity::Unspecified, "healthy")
    };

    let severity = severity.into();
    let state = state.replace('_', " ");
    pb::MemberState { node_id: member.id, severity, state, counted: report.is_some() }
}

/// Returns the cluster's overall severity, and a sentence that describes its health. `members` must
/// be in the same order as `status.members`.
fn summarize_health(
    status: &NodeStatus,
    members: &[pb::MemberState],
) -> (pb::Severity, &'static str) {
    use pb::Severity::{Critical, Unspecified, Warning};
    let has_problem = |predicate: fn(&HealthProblem) -> bool| status.problems.iter().any(predicate);
    // `counted` means that the member has reported its own state, so it is reachable. The severity
    // `Unspecified` means healthy.
    let no_member_is_serving =
        !members.iter().any(|state| state.counted && state.severity() != Critical);
    let voters = || status.members.iter().zip(members).filter(|(member, _)| member.voter);
    let reachable_voters = voters().filter(|(_, state)| state.counted).count();
    let has_majority = reachable_voters * 2 > voters().count();
    let has_unhealthy_member = members.iter().any(|state| state.severity() != Unspecified);

    if no_member_is_serving && !has_majority {
        (Critical, "Logins, refreshes and logouts fail here: no majority of the nodes is in reach.")
    } else if no_member_is_serving {
        (Critical, "Logins, refreshes and logouts fail here, and at every node within reach.")
    } else if has_problem(|problem| matches!(problem, HealthProblem::WritesRefused(_))) {
        (Critical, "New logins and refreshes fail: the cluster refuses writes.")
    } else if status.problems.contains(&HealthProblem::CommitsStalled) {
        (Critical, "Logins, refreshes and logouts fail: no majority of the nodes syncs the log.")
    } else if !status.ready() {
        (Critical, "This node doesn't serve, but another one does.")
    } else if has_problem(|problem| problem.severity() == Severity::Critical) {
        (Critical, "The cluster serves, but has a critical problem.")
    } else if !status.problems.is_empty() || has_unhealthy_member {
        (Warning, "The cluster serves, but needs attention.")
    } else {
        (Unspecified, "The cluster is healthy.")
    }
}
