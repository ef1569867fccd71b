//! The methods that a node serves before it has started: `GetStatus` and `InitCluster`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::ids::UnixMs;
use jeton_core::release;
use jeton_raft::bootstrap::{InitError, StartProgress, StartupPhase};
use jeton_server_base::access;
use jeton_server_base::calls::{deadline, failures};
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::UnaryRequest as _;
use jeton_wire::rpc::server::{Limits, unknown_method};
use jeton_wire::{Failure, Violation};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::in_process::LocalService;

/// `InitCluster` gives up this long before the deadline, so that the caller still receives the
/// error.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// Returns the `ClusterService` of a node that is still waiting for its cluster, or is recovering
/// its data. `started_at` is the start time of the process.
pub fn service(progress: Arc<StartProgress>, started_at: UnixMs) -> LocalService {
    LocalService::from_fn(move |request| {
        let progress = Arc::clone(&progress);
        let limits = Limits::default();
        match request.uri().path() {
            pb::GetStatusRequest::PATH => {
                let status = status(&progress, started_at);
                let handler =
                    |_: Request<pb::GetStatusRequest>| async { Ok(Response::new(status)) };
                limits.unary(request, handler)
            }
            pb::InitClusterRequest::PATH => {
                limits.unary(request, move |request| async move { init(&progress, request).await })
            }
            // Any other method of the API is unavailable until the node has started.
            path if access::is_method(path) => {
                let failure = failures::not_started(&progress);
                Box::pin(async { Ok(Status::from(failure).into_http()) })
            }
            _ => unknown_method(),
        }
    })
}

fn status(progress: &StartProgress, started_at: UnixMs) -> pb::GetStatusResponse {
    let startup = progress.state();
    let state = match startup.phase {
        StartupPhase::Waiting => pb::NodeState::Waiting,
        _ => pb::NodeState::Starting,
    };
    // These are the node's cluster id and node id, if it has them yet.
    let assigned_ids = startup.identity;
    pb::GetStatusResponse {
        cluster_id: assigned_ids
            .map_or_else(Bytes::new, |ids| Bytes::copy_from_slice(&ids.cluster.0)),
        node_id: assigned_ids.map_or(0, |ids| ids.node),
        why_not_ready: progress.not_ready_reason(),
        version: release::name().to_owned(),
        started_at_unix_ms: started_at.0,
        state: state.into(),
        missing_members: startup.missing,
        ..pb::GetStatusResponse::default()
    }
}

async fn init(
    progress: &StartProgress,
    request: Request<pb::InitClusterRequest>,
) -> Result<Response<pb::InitClusterResponse>, Status> {
    let deadline = deadline::from_metadata(request.metadata(), Instant::now())?;
    let deadline = deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(deadline);
    let result = progress.init(&request.get_ref().members, deadline).await;
    let cluster_id = Bytes::copy_from_slice(&result.map_err(init_failure)?.0);
    Ok(Response::new(pb::InitClusterResponse { cluster_id, created: true }))
}

fn init_failure(error: InitError) -> Failure {
    let message = error.to_string();
    match error {
        InitError::Members(problem) => Violation::new("members", problem).into(),
        // The node has started in the meantime, so its regular service will handle the retry.
        InitError::Started => Failure::new(Code::Unavailable, reason::NOT_STARTED, message)
            .not_executed()
            .retry_after(Duration::from_millis(100)),
        InitError::DeadlineExceeded(_) => {
            Failure::new(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, message)
        }
        _ => Failure::new(Code::FailedPrecondition, reason::NOT_POSSIBLE_NOW, message),
    }
}
