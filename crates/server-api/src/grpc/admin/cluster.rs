//! `ClusterService`: the cluster and its members, for operators.
//!
//! The method table has checked the caller's permission before a handler runs. A *member report* is
//! the encoded status that each node shares with the other members. A *base file* is a full copy
//! of the state on disk. The *level* is the feature version that all members support.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::ids::millis;
use jeton_core::release;
use jeton_raft::{Member, MemberStatus, MembershipError, NodeStatus};
use jeton_server_base::calls::failures::{from_members_error, not_executed_failure};
use jeton_server_base::calls::local_state::read_state;
use jeton_server_base::resources::memory;
use jeton_server_base::services::Services;
use jeton_wire::codec::decode_message;
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::UnaryRequest;
use jeton_wire::{Failure, Violation};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;
use tonic::Code;
use tracing::error;

use crate::grpc::admin::address::address_problem;
use crate::grpc::admin::local_checks::{self, set_local_checks};
use crate::grpc::admin::problems;
use crate::grpc::method_table::{Call, MethodResult, MethodTable};

/// Interval between attempts to promote a learner that is catching up.
const PROMOTION_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Promotion retries stop this long before the deadline, so that the caller still receives the
/// error.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// Registers the service's methods. `recent_log` returns this process's latest log lines.
pub fn methods(table: MethodTable, recent_log: fn() -> String) -> MethodTable {
    let table = table.method(get_status).method(init_cluster).method(add_member);
    let table = table.method(promote_member).method(remove_member).method(transfer_leader);
    table
        .method(set_clock_back)
        .method(set_local_checks)
        .method(checkpoint)
        .method(move |call| get_diagnostics(call, recent_log))
}

async fn get_status(call: Call<pb::GetStatusRequest>) -> MethodResult<pb::GetStatusResponse> {
    let mut status = call.services.status();
    if !call.services.access.may_list_tenants(&call.caller) {
        status.problems.iter_mut().for_each(problems::hide_names);
    }

    let clock = read_state(&call.services.node, |_, meta| Ok(meta.clock))?;
    let why_not_ready = status.why_not_ready().map(ToString::to_string);
    let digests = status.digests.iter().map(|(position, digest)| pb::PositionDigest {
        position: position.0,
        digest: digest.to_string(),
    });
    let (base_index, base_bytes) = status.base.unwrap_or_default();
    let problem_to_pb = |problem| problems::to_pb(problem, call.services.has_keys_dir);
    let local_checks_setting = &status.local_checks.setting;

    Ok(pb::GetStatusResponse {
        cluster_id: Bytes::copy_from_slice(&status.cluster.0),
        node_id: status.node,
        leader_id: status.leader.unwrap_or(0),
        term: status.term,
        last_log_index: status.last_log,
        committed_index: status.committed,
        applied_index: status.applied,
        position: status.position.0,
        members: status.members.iter().map(|m| member_to_pb(m, status.leader)).collect(),
        digests: digests.collect(),
        log_syncs: status.log.syncs,
        log_entries: status.log.entries,
        commands_applied: status.commands_applied,
        rotations_collapsed: status.collapsed,
        commands_waiting: status.waiting as u64,
        overlay_bytes: status.overlay_bytes as u64,
        checkpoint_index: status.checkpoint,
        base_index,
        base_bytes,
        ready: why_not_ready.is_none(),
        why_not_ready: why_not_ready.unwrap_or_default(),
        version: release::name().to_owned(),
        started_at_unix_ms: call.services.metrics.started.0,
        clock_unix_ms: clock.0,
        clock_skew_ms: status.clock_skew_ms,
        state: pb::NodeState::Running.into(),
        missing_members: Vec::new(),
        level: status.level.0,
        cluster_clock_ahead_ms: status.cluster_clock_ahead_ms,
        clock_jump_ms: status.clock_jump.0,
        failure_tolerance: status.failure_tolerance,
        problems: status.problems.iter().map(problem_to_pb).collect(),
        unprotected: call.services.metrics.describe_risks(),
        local_checks: local_checks_setting
            .is_on
            .then(|| local_checks::to_pb(&local_checks_setting.kinds)),
    })
}

async fn get_diagnostics(
    call: Call<pb::GetDiagnosticsRequest>,
    recent_log: fn() -> String,
) -> MethodResult<pb::GetDiagnosticsResponse> {
    let metrics = &call.services.metrics;
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    // Diagnostics must not reveal the tenants' names.
    let include_names = false;
    Ok(pb::GetDiagnosticsResponse {
        settings: metrics.settings.get().cloned().unwrap_or_default(),
        metrics: metrics.page(&call.services.status(), include_names),
        log: recent_log(),
        machine: format!(
            "{} {}, {processors} processors, {} MiB of memory for the state by default\n",
            std::env::consts::OS,
            std::env::consts::ARCH,
            memory::state_budget() >> 20
        ),
    })
}

async fn init_cluster(call: Call<pb::InitClusterRequest>) -> MethodResult<pb::InitClusterResponse> {
    // A running node has already formed or joined a cluster, so this call never creates one.
    let cluster = call.services.node.cluster();
    if call.services.node.status().members.is_empty() {
        let message = format!(
            "this node belongs to cluster {cluster}, which is not formed yet: continue at the node \
             where you started it, or empty this node's data directory and start it again"
        );
        return Err(not_executed_failure(
            Code::FailedPrecondition,
            reason::NOT_POSSIBLE_NOW,
            message,
        ));
    }

    let cluster_id = Bytes::copy_from_slice(&cluster.0);
    Ok(pb::InitClusterResponse { cluster_id, created: false })
}

async fn add_member(call: Call<pb::AddMemberRequest>) -> MethodResult<pb::AddMemberResponse> {
    if let Some(problem) = address_problem(&call.request.peer_address) {
        return Err(Violation::new("peer_address", problem).into());
    }

    let member = Member { peer_addr: call.request.peer_address.clone(), ..Member::default() };
    let node = &call.services.node;
    let add_result = if call.request.voter {
        node.add_voter(member, call.deadline).await
    } else {
        node.add_learner(member, call.deadline).await
    };
    let node_id = add_result.map_err(from_members_error)?;

    if call.request.voter {
        promote_when_caught_up(&call, node_id).await?;
    }
    Ok(pb::AddMemberResponse { node_id })
}

/// Promotes a learner as soon as it has caught up.
async fn promote_when_caught_up(call: &Call<impl UnaryRequest>, node: u64) -> Result<(), Failure> {
    loop {
        match call.services.node.promote(node, call.deadline).await {
            Ok(()) => return Ok(()),
            Err(MembershipError::Lagging { .. } | MembershipError::InProgress)
                if Instant::now() + PROMOTION_RETRY_INTERVAL + RESPONSE_MARGIN < call.deadline =>
            {
                tokio::time::sleep(PROMOTION_RETRY_INTERVAL).await;
            }
            Err(error) => return Err(promotion_failure(node, error)),
        }
    }
}

async fn promote_member(
    call: Call<pb::PromoteMemberRequest>,
) -> MethodResult<pb::PromoteMemberResponse> {
    let node = &call.services.node;
    let member_id = check_node_id(call.request.node_id)?;
    node.promote(member_id, call.deadline).await.map_err(from_members_error)?;
    Ok(pb::PromoteMemberResponse {})
}

async fn remove_member(
    call: Call<pb::RemoveMemberRequest>,
) -> MethodResult<pb::RemoveMemberResponse> {
    let node = &call.services.node;
    let member_id = check_node_id(call.request.node_id)?;
    node.remove(member_id, call.deadline).await.map_err(from_members_error)?;
    Ok(pb::RemoveMemberResponse {})
}

async fn transfer_leader(
    call: Call<pb::TransferLeaderRequest>,
) -> MethodResult<pb::TransferLeaderResponse> {
    let node = &call.services.node;
    // Node ids start at 1. With 0, the caller leaves the choice of the new leader to this node.
    let target = if call.request.node_id == 0 {
        node.transfer_target().await
    } else {
        Ok(call.request.node_id)
    };
    let leader_id = target.map_err(from_members_error)?;
    node.transfer_leader(leader_id, call.deadline).await.map_err(from_members_error)?;
    Ok(pb::TransferLeaderResponse { leader_id })
}

async fn set_clock_back(
    call: Call<pb::SetClockBackRequest>,
) -> MethodResult<pb::SetClockBackResponse> {
    let offset =
        call.services.node.set_clock_back(call.deadline).await.map_err(from_members_error)?;
    Ok(pb::SetClockBackResponse { by_ms: offset.0 })
}

/// Writes a checkpoint, or a snapshot (base) file if requested. This handler ignores the call's
/// deadline, because a retry would have to start the work over. The request must still carry a
/// deadline, so that no caller waits forever.
async fn checkpoint(call: Call<pb::CheckpointRequest>) -> MethodResult<pb::CheckpointResponse> {
    let node = &call.services.node;
    let result = if call.request.base {
        write_base_and_purge_erased_data(&call.services).await
    } else {
        node.checkpoint().await
    };
    result.map_err(|source| {
        error!(error = %source, "the requested checkpoint failed");
        let message = format!("the checkpoint failed: {source}; check the disk and the node's log");
        Failure::new(Code::Unavailable, reason::STORAGE_FAILED, message)
    })?;

    let status = node.status();
    let base_index = match status.base {
        Some((index, _bytes)) if call.request.base => index,
        _ => 0,
    };
    Ok(pb::CheckpointResponse { checkpoint_index: status.checkpoint, base_index })
}

/// Writes a base file, and removes the data of erased subjects from older files and from the
/// history of logins.
async fn write_base_and_purge_erased_data(services: &Services) -> std::io::Result<()> {
    services.node.rebase_and_forget().await?;
    match &services.history {
        Some(history) => history.compact().await,
        None => Ok(()),
    }
}

/// Builds the failure for a partly executed call: the node was added, but not promoted.
fn promotion_failure(node: u64, error: MembershipError) -> Failure {
    let message =
        format!("node {node} is a learner, but not a voter yet ({error}): promote it later");
    let mut failure = from_members_error(error);
    failure.message = message.into();

    if failure.reason == reason::NOT_LEADER {
        // `NOT_LEADER` would make the client repeat the call at the new leader, which would add the
        // learner a second time.
        failure.code = Code::FailedPrecondition;
        failure.reason = reason::NOT_POSSIBLE_NOW.into();
    }

    failure.metadata.insert("node_id".to_owned(), node.to_string());
    failure.not_executed = false;
    failure
}

/// Builds this node's member report, which any node can display in `cluster status`.
pub fn report(services: &Services, status: &NodeStatus) -> pb::MemberReport {
    let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
    let last_backup_ms = services.metrics.backed_up_until_ms();
    pb::MemberReport {
        up_ms: Some(status.uptime.as_millis() as u64),
        cpu_ms: Some(cpu_time.as_millis() as u64),
        encrypted: Some(status.encrypted),
        files_to_replace: Some(status.files_to_replace as u64),
        disk_free_bytes: status.disk_free,
        backup_at_unix_ms: Some(last_backup_ms).filter(|at| *at > 0),
    }
}

fn member_to_pb(status: &MemberStatus, leader: Option<u64>) -> pb::Member {
    let health = status.health.clone();
    let round_trips = health.candidacy.iter().flat_map(|candidacy| &candidacy.round_trips);
    pb::Member {
        leader_priority: health.candidacy.as_ref().map(|candidacy| candidacy.priority),
        round_trips: round_trips
            .map(|round_trip| pb::RoundTrip {
                node_id: round_trip.node_id,
                micros: round_trip.micros,
            })
            .collect(),
        node_id: status.id,
        peer_address: status.member.peer_addr.clone(),
        client_address: status.member.client_addr.clone(),
        voter: status.voter,
        leader: leader == Some(status.id),
        healthy: status.healthy,
        lag_ms: status.lag().map(millis),
        lag_entries: health.lag_entries,
        clock_skew_ms: health.clock_skew_ms,
        reachable: status.reachable,
        level: health.level,
        silent_ms: health.silent_ms,
        disk_full: health.disk_full,
        name: status.name.as_ref().map_or_else(String::new, ToString::to_string),
        version: health.release,
        // The member's report concatenates several messages, whose field numbers don't overlap. So
        // the same bytes are decoded once per message type. A message that is absent decodes with
        // all fields unset, and the filters turn it into `None`.
        security: decode_message(health.report.clone())
            .ok()
            .filter(|security: &pb::MemberSecurity| security.access_control.is_some()),
        checks: decode_message(health.report.clone())
            .ok()
            .filter(|checks: &pb::MemberChecks| checks.checks_local.is_some()),
        // Older releases send no report.
        report: if health.report.is_empty() { None } else { decode_message(health.report).ok() },
    }
}

/// Validates a node id. Ids start at 1.
fn check_node_id(node_id: u64) -> Result<u64, Failure> {
    if node_id == 0 {
        return Err(Violation::new("node_id", "is 0: name the member by its number").into());
    }
    Ok(node_id)
}
