//! The methods that a node serves before it has started: `GetStatus` and `InitCluster`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::ids::UnixMs;
use jeton_core::release;
use jeton_raft::bootstrap::{InitError, Phase, StartProgress};
use jeton_server_base::access;
use jeton_server_base::calls::{deadline, failures};
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1 as pb;
use jeton_wire::rpc::client::Asks as _;
use jeton_wire::rpc::server::{Limits, unknown_method};
use jeton_wire::{Failure, Violation};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::in_process::LocalService;

/// Time reserved before the deadline for responding that the cluster has not formed.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// `ClusterService` for a node that waits for its cluster, or recovers. `started` is when the
/// process started.
pub fn service(progress: Arc<StartProgress>, started: UnixMs) -> LocalService {
    LocalService::from_fn(move |request| {
        let progress = Arc::clone(&progress);
        let limits = Limits::default();
        match request.uri().path() {
            pb::GetStatusRequest::PATH => {
                let status = status(&progress, started);
                let answer = |_: Request<pb::GetStatusRequest>| async { Ok(Response::new(status)) };
                limits.unary(request, answer)
            }
            pb::InitClusterRequest::PATH => {
                limits.unary(request, move |request| async move { init(&progress, request).await })
            }
            path if access::is_method(path) => {
                let failure = failures::not_started(&progress);
                Box::pin(async { Ok(Status::from(failure).into_http()) })
            }
            _ => unknown_method(),
        }
    })
}

fn status(progress: &StartProgress, started: UnixMs) -> pb::GetStatusResponse {
    let scene = progress.state();
    let state = match scene.phase {
        Phase::Waiting => pb::NodeState::Waiting,
        _ => pb::NodeState::Starting,
    };
    let place = scene.identity;
    pb::GetStatusResponse {
        cluster_id: place.map_or_else(Bytes::new, |p| Bytes::copy_from_slice(&p.cluster.0)),
        node_id: place.map_or(0, |place| place.node),
        why_not_ready: progress.why(),
        version: release::name().to_owned(),
        started_at_unix_ms: started.0,
        state: state.into(),
        missing_members: scene.missing,
        ..pb::GetStatusResponse::default()
    }
}

async fn init(
    progress: &StartProgress,
    request: Request<pb::InitClusterRequest>,
) -> Result<Response<pb::InitClusterResponse>, Status> {
    let deadline = deadline::of_unary(request.metadata(), Instant::now())?;
    let deadline = deadline.checked_sub(ANSWER_TIME).unwrap_or(deadline);
    let made = progress.init(&request.get_ref().members, deadline).await;
    let cluster_id = Bytes::copy_from_slice(&made.map_err(of_init)?.0);
    Ok(Response::new(pb::InitClusterResponse { cluster_id, created: true }))
}

fn of_init(error: InitError) -> Failure {
    let words = error.to_string();
    match error {
        InitError::Members(problem) => Violation::new("members", problem).into(),
        // The started node will serve the retry.
        InitError::Started => Failure::new(Code::Unavailable, reason::NOT_STARTED, words)
            .not_executed()
            .retry_after(Duration::from_millis(100)),
        InitError::DeadlineExceeded(_) => {
            Failure::new(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, words)
        }
        _ => Failure::new(Code::FailedPrecondition, reason::NOT_POSSIBLE_NOW, words),
    }
}
