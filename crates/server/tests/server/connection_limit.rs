//! Tests that a node at its connection limit still serves health checks, metrics and its status.

use std::time::Duration;

use futures::future::join_all;
use jeton_wire::Failure;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::admin_v1::cluster_service_client::ClusterServiceClient;
use jeton_wire::pb::admin_v1::tenant_service_client::TenantServiceClient;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::test_server::{TEST_TIMEOUT, TestServer, config, with_deadline, with_grpc_timeout};
use crate::web::{call, get};

/// Starts a server with this connection limit. The test's own channel uses one connection.
async fn start_server(connections_max: usize) -> TestServer {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.connections_max = connections_max;
    TestServer::start_with(dir, config).await
}

/// Opens a connection, makes one request, and leaves the connection idle.
async fn idle_client(server: &TestServer) -> TcpStream {
    let mut stream = TcpStream::connect(server.addr).await.expect("a connection");
    stream.write_all(b"*1\r\n$4\r\nPING\r\n").await.expect("sent");
    assert_eq!(stream.read_u8().await.expect("an answer"), b'+');
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn node_at_its_connection_limit_stays_ready_and_reports_the_problem() {
    let server = start_server(2).await;
    let idle_connection = idle_client(&server).await;

    // Open many connections beyond the limit. A health check on a newer connection is still served.
    let excess_connections = join_all((0..100).map(|_| TcpStream::connect(server.addr))).await;
    for path in ["/livez", "/readyz"] {
        let response = timeout(TEST_TIMEOUT / 10, get(server.addr, path)).await.expect("at once");
        assert_eq!((response.status, response.body.as_str()), (200, "ok\n"), "{path}");
    }

    let metrics_text = get(server.addr, "/metrics").await.body;
    let problem_line = "jeton_problems{problem=\"connections_exhausted\",severity=\"warning\"} 1";
    for line in ["jeton_ready 1", problem_line] {
        assert!(metrics_text.lines().any(|l| l == line), "{line} is not in\n{metrics_text}");
    }

    // A gRPC connection beyond the limit can request health and status, but nothing else.
    let excess_channel = server.connect().await;
    let health = HealthClient::new(excess_channel.clone())
        .check(with_deadline(HealthCheckRequest::default()))
        .await;
    health.expect("health checks are served beyond the limit");
    let mut cluster = ClusterServiceClient::new(excess_channel.clone());
    let status = cluster.get_status(with_deadline(admin::GetStatusRequest {})).await;
    assert!(status.expect("the status is served beyond the limit").into_inner().ready);

    let request = with_grpc_timeout(admin::ListTenantsRequest::default(), "300m");
    let list_result = TenantServiceClient::new(excess_channel).list_tenants(request).await;
    let failure = Failure::from(&list_result.expect_err("other calls are refused"));
    assert_eq!((failure.code, &*failure.reason), (Code::ResourceExhausted, "OVERLOADED"));
    assert!(failure.not_executed && failure.message.contains("connections_max"), "{failure}");

    drop((idle_connection, excess_connections));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn call_beyond_the_connection_limit_is_served_once_another_connection_closes() {
    let server = start_server(2).await;
    let idle_connection = idle_client(&server).await;
    let addr = server.addr;
    let pending_call =
        tokio::spawn(
            async move { call(addr, "/admin/v1/TenantService/ListTenants", &json!({})).await },
        );

    let over_limit_metric = "jeton_client_connections_over_limit 2";
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    // Wait until the metrics show two connections beyond the limit: the connection of the waiting
    // call, and that of the metrics request itself.
    while !get(addr, "/metrics").await.body.lines().any(|line| line == over_limit_metric) {
        assert!(tokio::time::Instant::now() < deadline, "the waiting call was never counted");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!pending_call.is_finished());

    // Closing the idle connection frees a slot for the waiting call.
    drop(idle_connection);
    let response = timeout(TEST_TIMEOUT, pending_call).await.expect("in time").expect("no panic");
    assert_eq!(response.status, 200, "{response:?}");
    server.stop().await;
}
