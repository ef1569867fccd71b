//! A node that has no cluster yet accepts connections, and reports why it can't serve.

use std::time::Duration;

use jeton_server::{App, Config, RunError};
use jeton_wire::Failure;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::cluster_service_client::ClusterServiceClient;
use jeton_wire::pb::admin_v1::tenant_service_client::TenantServiceClient;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::pipeline_service_client::PipelineServiceClient;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus};

use crate::test_server::{TEST_TIMEOUT, TestServer, config, with_deadline};
use crate::web::get;

/// A server that waits to join or form a cluster: its data directory is empty, and its
/// `bootstrap_expect` is 0.
struct WaitingNode {
    addr: std::net::SocketAddr,
    channel: Channel,
    stop: oneshot::Sender<()>,
    server_task: JoinHandle<Result<(), RunError>>,
    _dir: tempfile::TempDir,
}

/// Adds a learner to the server's cluster, then stops the learner.
pub async fn add_stopped_learner(server: &TestServer) {
    let peer = jeton_nodes::ports::free_address().expect("a free port");
    let WaitingNode { stop, server_task, _dir, .. } =
        WaitingNode::start_with(|config| config.peer_listen = peer).await;

    let add = admin::AddMemberRequest { peer_address: peer.to_string(), voter: false };
    ClusterServiceClient::new(server.channel.clone())
        .add_member(with_deadline(add))
        .await
        .expect("added");

    drop(stop);
    server_task.await.expect("no panic").expect("an orderly stop");
}

impl WaitingNode {
    async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    async fn start_with(configure: impl FnOnce(&mut Config)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = config(dir.path());
        config.bootstrap_expect = 0;
        configure(&mut config);

        let app = App::build(config).await.expect("a server");
        let addr = app.client_addr();
        let endpoint = Endpoint::from_shared(format!("http://{addr}"));
        let (stop, stop_receiver) = oneshot::channel::<()>();
        let server_task = tokio::spawn(app.run(async move {
            let _ = stop_receiver.await;
        }));

        let channel = endpoint.expect("a valid address").connect().await.expect("a connection");
        let node = Self { addr, channel, stop, server_task, _dir: dir };
        node.wait_for_state(admin::NodeState::Waiting).await;
        node
    }

    fn cluster(&self) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel.clone())
    }

    async fn status(&self) -> admin::GetStatusResponse {
        let status = self.cluster().get_status(with_deadline(admin::GetStatusRequest {})).await;
        status.expect("a status").into_inner()
    }

    async fn wait_for_state(&self, state: admin::NodeState) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while self.status().await.state() != state {
            assert!(Instant::now() < deadline, "the node never became {state:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn health(&self) -> ServingStatus {
        let mut health = HealthClient::new(self.channel.clone());
        let response = health.check(HealthCheckRequest::default()).await.expect("a response");
        response.into_inner().status()
    }

    async fn stop(self) {
        let _ = self.stop.send(());
        let join_result = tokio::time::timeout(TEST_TIMEOUT, self.server_task).await;
        join_result.expect("the node stops in time").expect("no panic").expect("a clean shutdown");
    }
}

fn assert_not_started(status: &tonic::Status) {
    let failure = Failure::from(status);
    assert_eq!((failure.code, &*failure.reason), (Code::Unavailable, "NOT_STARTED"), "{failure}");
    assert!(failure.retry_after.is_some() && failure.not_executed, "{failure:?}");
    assert!(failure.message.contains("jeton cluster init"), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_cluster_reports_why_it_is_not_ready_and_refuses_other_calls() {
    let node = WaitingNode::start().await;
    assert_eq!(node.health().await, ServingStatus::NotServing);
    let status = node.status().await;
    assert!(!status.ready && status.cluster_id.is_empty() && status.node_id == 0, "{status:?}");
    for hint in ["jeton cluster add", "jeton cluster init"] {
        assert!(status.why_not_ready.contains(hint), "{}", status.why_not_ready);
    }

    let mut tenants = TenantServiceClient::new(node.channel.clone());
    let list_result =
        tenants.list_tenants(with_deadline(admin::ListTenantsRequest::default())).await;
    assert_not_started(&list_result.expect_err("ListTenants needs a cluster"));
    let add_result =
        node.cluster().add_member(with_deadline(admin::AddMemberRequest::default())).await;
    assert_not_started(&add_result.expect_err("AddMember needs a cluster"));
    let mut pipelines = PipelineServiceClient::new(node.channel.clone());
    let requests = tokio_stream::iter([v1::PipelineRequest::default()]);
    let pipeline_result = pipelines.pipeline(requests).await;
    assert_not_started(&pipeline_result.expect_err("Pipeline needs a cluster"));

    let readiness_response = get(node.addr, "/readyz").await;
    assert_eq!(readiness_response.status, 503);
    assert_eq!(get(node.addr, "/livez").await.status, 200);
    assert_eq!(get(node.addr, "/metrics").await.status, 503);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_forms_its_cluster_on_request_and_serves_on_the_same_connection() {
    let node = WaitingNode::start().await;

    // A list of initial members must include this node.
    let members = vec!["10.9.9.9:7402".to_owned()];
    let result =
        node.cluster().init_cluster(with_deadline(admin::InitClusterRequest { members })).await;
    let failure = Failure::from(&result.expect_err("the node is not in the list"));
    assert_eq!((failure.code, &*failure.reason), (Code::InvalidArgument, "INVALID_REQUEST"));

    let build_init_request = || admin::InitClusterRequest { members: Vec::new() };
    let init_response = node
        .cluster()
        .init_cluster(with_deadline(build_init_request()))
        .await
        .expect("a cluster")
        .into_inner();
    assert!(init_response.created);

    node.wait_for_state(admin::NodeState::Running).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while node.health().await != ServingStatus::Serving {
        assert!(Instant::now() < deadline, "the node never started serving");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    // Repeating the call returns the existing cluster, even with a different member list.
    let repeated_response = node
        .cluster()
        .init_cluster(with_deadline(build_init_request()))
        .await
        .expect("a response")
        .into_inner();
    assert_eq!(
        (&repeated_response.cluster_id, repeated_response.created),
        (&init_response.cluster_id, false)
    );
    let other_members = vec!["10.9.9.9:7402".to_owned()];
    let other_request = admin::InitClusterRequest { members: other_members };
    let other_members_response = node
        .cluster()
        .init_cluster(with_deadline(other_request))
        .await
        .expect("a response")
        .into_inner();
    assert_eq!(
        (other_members_response.cluster_id, other_members_response.created),
        (init_response.cluster_id, false),
        "the member list of a repeated call is ignored"
    );

    let mut tenants = TenantServiceClient::new(node.channel.clone());
    let list_result =
        tenants.list_tenants(with_deadline(admin::ListTenantsRequest::default())).await;
    assert!(list_result.expect("the node serves calls").into_inner().tenants.is_empty());
    node.stop().await;
}

/// With `audit_log_required`, every action must be audited, including the first: `InitCluster`.
#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_required_audit_log_can_form_a_cluster() {
    let logs = tempfile::tempdir().expect("a directory");
    let file = logs.path().join("audit.jsonl");
    let node = WaitingNode::start_with(|config| {
        (config.audit_log, config.audit_log_required) = (file.clone(), true);
    });
    let node = node.await;

    let init_response =
        node.cluster().init_cluster(with_deadline(admin::InitClusterRequest::default())).await;
    assert!(init_response.expect("a cluster").into_inner().created);

    let deadline = Instant::now() + TEST_TIMEOUT;
    while !std::fs::read_to_string(&file).expect("a log").contains("\"InitCluster\"") {
        assert!(Instant::now() < deadline, "InitCluster never appeared in the audit log");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    node.stop().await;
}
