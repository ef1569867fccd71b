//! Tests of admin calls and leader discovery.

use std::sync::Arc;
use std::time::Duration;

use jeton_client::admin::SettingsChange;
use jeton_client::{Client, Error, RotateContext, Rotation};
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1 as pb;
use parking_lot::Mutex;
use pb::cluster_service_server::{ClusterService, ClusterServiceServer};
use pb::tenant_service_server::{TenantService, TenantServiceServer};
use tonic::{Code, Request, Response, Status};

use super::node::{Action, FakeNode, config, failure, rotated, token};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The admin services of a fake node.
#[derive(Clone, Default)]
pub struct FakeAdmin(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    status: pb::GetStatusResponse,
    /// Failures to return, one per call, before any call succeeds.
    failures: Vec<Failure>,
    create_requests: Vec<pb::CreateTenantRequest>,
    add_requests: Vec<pb::AddMemberRequest>,
    /// The `grpc-timeout` header of each received call.
    timeouts: Vec<Option<String>>,
    /// The number of status requests served.
    status_requests: usize,
    /// If set, membership changes fail with `NOT_LEADER` and this address as the leader hint.
    leader: Option<String>,
}

impl FakeAdmin {
    pub fn cluster_service(&self) -> ClusterServiceServer<Self> {
        ClusterServiceServer::new(self.clone())
    }

    pub fn tenant_service(&self) -> TenantServiceServer<Self> {
        TenantServiceServer::new(self.clone())
    }

    /// Makes the status report node 2 as the leader, with the address of `leader`.
    pub fn report_leader(&self, leader: &FakeNode) {
        let member = pb::Member {
            node_id: 2,
            client_address: leader.address.to_string(),
            leader: true,
            ..pb::Member::default()
        };

        let mut state = self.0.lock();
        state.status =
            pb::GetStatusResponse { node_id: 1, leader_id: 2, ..pb::GetStatusResponse::default() };
        state.status.members.push(member);
    }

    /// Makes membership changes fail with a leader hint for this address.
    pub fn redirect_to(&self, leader: impl ToString) {
        self.0.lock().leader = Some(leader.to_string());
    }

    /// Returns the number of membership changes received, including refused ones.
    pub fn membership_changes(&self) -> usize {
        self.0.lock().add_requests.len()
    }

    /// Returns the number of status requests served.
    pub fn status_requests(&self) -> usize {
        self.0.lock().status_requests
    }

    /// Makes the next calls fail with `failures`, one failure per call.
    fn queue_failures(&self, failures: impl IntoIterator<Item = Failure>) {
        self.0.lock().failures.extend(failures);
    }

    /// Records the request's timeout header, and returns the next queued failure, if any.
    fn next_failure<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let mut state = self.0.lock();
        let timeout = request.metadata().get("grpc-timeout").and_then(|text| text.to_str().ok());
        state.timeouts.push(timeout.map(str::to_owned));
        if state.failures.is_empty() { Ok(()) } else { Err(state.failures.remove(0).into()) }
    }
}

fn not_implemented<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("the fake node doesn't implement this method"))
}

#[tonic::async_trait]
impl ClusterService for FakeAdmin {
    async fn get_status(
        &self,
        request: Request<pb::GetStatusRequest>,
    ) -> Result<Response<pb::GetStatusResponse>, Status> {
        self.next_failure(&request)?;
        let mut state = self.0.lock();
        state.status_requests += 1;
        Ok(Response::new(state.status.clone()))
    }

    async fn get_diagnostics(
        &self,
        _: Request<pb::GetDiagnosticsRequest>,
    ) -> Result<Response<pb::GetDiagnosticsResponse>, Status> {
        not_implemented()
    }

    async fn add_member(
        &self,
        request: Request<pb::AddMemberRequest>,
    ) -> Result<Response<pb::AddMemberResponse>, Status> {
        let scripted_result = self.next_failure(&request);
        let mut state = self.0.lock();
        state.add_requests.push(request.into_inner());

        if let Some(leader) = state.leader.clone() {
            let not_leader = failure(Code::Unavailable, reason::NOT_LEADER);
            return Err(not_leader.not_executed().leader(Some(leader)).into());
        }
        scripted_result.map(|()| Response::new(pb::AddMemberResponse { node_id: 4 }))
    }

    async fn init_cluster(
        &self,
        _: Request<pb::InitClusterRequest>,
    ) -> Result<Response<pb::InitClusterResponse>, Status> {
        not_implemented()
    }

    async fn promote_member(
        &self,
        _: Request<pb::PromoteMemberRequest>,
    ) -> Result<Response<pb::PromoteMemberResponse>, Status> {
        not_implemented()
    }

    async fn remove_member(
        &self,
        _: Request<pb::RemoveMemberRequest>,
    ) -> Result<Response<pb::RemoveMemberResponse>, Status> {
        not_implemented()
    }

    async fn transfer_leader(
        &self,
        _: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        not_implemented()
    }

    async fn set_local_checks(
        &self,
        _: Request<pb::SetLocalChecksRequest>,
    ) -> Result<Response<pb::SetLocalChecksResponse>, Status> {
        not_implemented()
    }

    async fn set_clock_back(
        &self,
        _: Request<pb::SetClockBackRequest>,
    ) -> Result<Response<pb::SetClockBackResponse>, Status> {
        not_implemented()
    }

    async fn checkpoint(
        &self,
        _: Request<pb::CheckpointRequest>,
    ) -> Result<Response<pb::CheckpointResponse>, Status> {
        not_implemented()
    }
}

#[tonic::async_trait]
impl TenantService for FakeAdmin {
    async fn create_tenant(
        &self,
        request: Request<pb::CreateTenantRequest>,
    ) -> Result<Response<pb::CreateTenantResponse>, Status> {
        let scripted_result = self.next_failure(&request);
        let request = request.into_inner();
        let tenant = pb::Tenant {
            tenant: request.tenant.clone(),
            settings: request.settings,
            version: 1,
            ..pb::Tenant::default()
        };

        self.0.lock().create_requests.push(request);
        scripted_result.map(|()| Response::new(pb::CreateTenantResponse { tenant: Some(tenant) }))
    }

    async fn set_tenant(
        &self,
        _: Request<pb::SetTenantRequest>,
    ) -> Result<Response<pb::SetTenantResponse>, Status> {
        not_implemented()
    }

    async fn get_tenant(
        &self,
        _: Request<pb::GetTenantRequest>,
    ) -> Result<Response<pb::GetTenantResponse>, Status> {
        not_implemented()
    }

    async fn list_tenants(
        &self,
        _: Request<pb::ListTenantsRequest>,
    ) -> Result<Response<pb::ListTenantsResponse>, Status> {
        not_implemented()
    }

    async fn rotate_tenant_key(
        &self,
        _: Request<pb::RotateTenantKeyRequest>,
    ) -> Result<Response<pb::RotateTenantKeyResponse>, Status> {
        not_implemented()
    }

    async fn delete_tenant(
        &self,
        _: Request<pb::DeleteTenantRequest>,
    ) -> Result<Response<pb::DeleteTenantResponse>, Status> {
        not_implemented()
    }

    async fn mark_key_compromised(
        &self,
        _: Request<pb::MarkKeyCompromisedRequest>,
    ) -> Result<Response<pb::MarkKeyCompromisedResponse>, Status> {
        not_implemented()
    }

    async fn set_record_kind(
        &self,
        _: Request<pb::SetRecordKindRequest>,
    ) -> Result<Response<pb::SetRecordKindResponse>, Status> {
        not_implemented()
    }

    async fn list_record_kinds(
        &self,
        _: Request<pb::ListRecordKindsRequest>,
    ) -> Result<Response<pb::ListRecordKindsResponse>, Status> {
        not_implemented()
    }
}

async fn start_node() -> FakeNode {
    FakeNode::start(|operation| Action::Respond(rotated(operation))).await
}

#[tokio::test]
async fn create_tenant_is_retried_with_same_request_id() {
    let node = start_node().await;
    let delay = Duration::from_millis(30);
    let outcome_unknown_failure =
        failure(Code::Unavailable, reason::OUTCOME_UNKNOWN).retry_after(delay);
    node.admin.queue_failures([outcome_unknown_failure]);

    let settings = SettingsChange::new().rotation_burst(3).grace_default(Duration::from_secs(7));
    let admin = node.client().await.admin();
    let created = admin.create_tenant("acme", settings, CALL_TIMEOUT).await.unwrap();
    assert_eq!(created.tenant.as_str(), "acme");
    assert_eq!((created.settings.rotation_burst, created.settings.grace_default.0), (3, 7_000));

    let state = node.admin.0.lock();
    assert_eq!(state.create_requests.len(), 2);
    assert_eq!(state.create_requests[0].request_id, state.create_requests[1].request_id);
    assert_eq!(state.create_requests[0].request_id.len(), 16);
    assert!(state.create_requests[1].age_ms >= state.create_requests[0].age_ms + 30);
    assert!(state.timeouts.iter().all(Option::is_some), "every call must carry a timeout");
}

#[tokio::test]
async fn membership_change_is_retried_only_if_not_executed() {
    let node = start_node().await;
    let admin = node.client().await.admin();

    // The first attempt certainly had no effect, so the client retries it.
    node.admin.queue_failures([failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed()]);
    assert_eq!(admin.add_member("10.0.0.4:7402", true, CALL_TIMEOUT).await, Ok(4));
    assert_eq!(node.admin.0.lock().add_requests.len(), 2);

    // The first attempt may have added the member, so the client reports the failure.
    node.admin.queue_failures([failure(Code::Unavailable, reason::OUTCOME_UNKNOWN)]);
    let error = admin.add_member("10.0.0.5:7402", true, CALL_TIMEOUT).await.unwrap_err();
    assert!(error.outcome_unknown(), "{error}");
    assert_eq!(node.admin.0.lock().add_requests.len(), 3, "the call must not be retried");

    // The only attempt gets the call's whole timeout. The header's suffix `m` means milliseconds.
    admin.add_member("10.0.0.6:7402", true, Duration::from_secs(600)).await.unwrap();
    let timeout_header = node.admin.0.lock().timeouts.pop().flatten().unwrap();
    let millis = timeout_header.strip_suffix('m').and_then(|text| text.parse::<u64>().ok());
    assert!(millis > Some(500_000), "the attempt's timeout is too short: {timeout_header}");
}

#[tokio::test]
async fn duplicate_tenant_fails_with_already_exists() {
    let node = start_node().await;
    node.admin
        .queue_failures([failure(Code::AlreadyExists, reason::ALREADY_EXISTS).not_executed()]);
    let admin = node.client().await.admin();
    let error = admin.create_tenant("acme", SettingsChange::new(), CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(&error, Error::Failed { code: "ALREADY_EXISTS", .. }), "{error}");
    assert!(!error.outcome_unknown());
}

#[tokio::test]
async fn status_reports_leader() {
    let leader = start_node().await;
    let node = start_node().await;
    node.admin.report_leader(&leader);

    let status = node.client().await.admin().status(CALL_TIMEOUT).await.unwrap();
    assert_eq!((status.node_id, status.leader_id), (1, Some(2)));
    assert_eq!(status.cluster, None, "the fake node reports no cluster id");
    assert_eq!(status.members[0].client_address, leader.address.to_string());
    assert!(status.not_ready.is_some());
}

#[tokio::test]
async fn client_discovers_a_leader_that_is_not_among_its_endpoints() {
    let follower = start_node().await;
    let leader = start_node().await;
    follower.admin.report_leader(&leader);

    // Configure only the follower, so that the client has to discover the leader.
    let config = config([&follower]).prefer_leader(true);
    let client = Client::connect(config).await.unwrap();
    let acme = client.tenant("acme").unwrap();

    let reach_leader = async {
        while leader.operations().is_empty() {
            let rotation =
                acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap();
            assert!(
                matches!(rotation, Rotation::Rotated(_)),
                "calls must succeed during discovery"
            );
        }
    };
    tokio::time::timeout(CALL_TIMEOUT, reach_leader).await.unwrap();
}

#[tokio::test]
async fn read_fails_after_trying_each_endpoint_once_if_no_node_offers_its_method() {
    let nodes = [start_node().await, start_node().await];
    let admin = Client::connect(config(&nodes).prefer_leader(false)).await.unwrap().admin();
    let message = "/jeton.admin.v1.ClusterService/GetStatus is not available to any client";
    for node in &nodes {
        node.admin.queue_failures([Failure::new(Code::PermissionDenied, "DENIED", message)]);
    }

    let result = admin.status(CALL_TIMEOUT).await;
    assert!(matches!(result, Err(Error::Denied { .. })), "{result:?}");
    assert!(nodes.iter().all(|node| node.admin.0.lock().failures.is_empty()));
}
