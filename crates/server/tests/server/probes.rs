//! Tests the health checks (`/livez`, `/readyz` and gRPC) and `/metrics`.

use std::path::Path;
use std::time::Duration;

use jeton_server::metrics::list::{METRICS, reference};
use jeton_wire::pb::admin_v1::CreateBackupRequest;
use jeton_wire::pb::admin_v1::backup_service_client::BackupServiceClient;
use prost_reflect::DescriptorPool;
use tokio::time::Instant;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::monitoring;
use crate::test_server::{TEST_TIMEOUT, TestServer, id, with_deadline};
use crate::web::{get, request};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_serves_is_live_and_ready() {
    let server = TestServer::start().await;
    for path in ["/livez", "/readyz"] {
        let response = get(server.addr, path).await;
        assert_eq!((response.status, response.body.as_str()), (200, "ok\n"), "{path}");
    }
    let head_response = request(server.addr, "HEAD", "/livez", &[], b"").await;
    assert_eq!((head_response.status, head_response.body.as_str()), (200, ""));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_service_answers_health_checks_by_its_name() {
    let server = TestServer::start().await;
    let mut health = HealthClient::new(server.channel.clone());
    let pool = DescriptorPool::decode(jeton_wire::DESCRIPTORS).expect("descriptors");
    let names: Vec<_> = pool.services().map(|service| service.full_name().to_owned()).collect();
    assert!(names.len() > 10, "{names:?}");

    // The health service lags slightly behind the node's readiness.
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let overall_health =
            health.check(with_deadline(HealthCheckRequest::default())).await.expect("a response");
        if overall_health.into_inner().status() == ServingStatus::Serving {
            break;
        }
        assert!(Instant::now() < deadline, "the node never reported SERVING");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    for service in names.into_iter().chain([String::new()]) {
        let request = HealthCheckRequest { service: service.clone() };
        let response =
            health.check(with_deadline(request)).await.expect("a known service").into_inner();
        assert_eq!(response.status(), ServingStatus::Serving, "{service}");
    }

    // A watch of an unknown service reports `SERVICE_UNKNOWN`, and stays open.
    let request = HealthCheckRequest { service: "unknown".to_owned() };
    let mut watch = health.watch(request).await.expect("a watch").into_inner();
    let first_update = watch.message().await.expect("a response").expect("an open stream");
    assert_eq!(first_update.status(), ServingStatus::ServiceUnknown);
    let next_update = tokio::time::timeout(Duration::from_millis(100), watch.message()).await;
    assert!(next_update.is_err(), "the watch must stay open: {next_update:?}");
    drop(watch);
    server.stop().await;
}

/// Waits until a node that lost its quorum reports that it is not ready, and why.
pub async fn wait_until_not_ready(server: &TestServer) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let response = loop {
        let response = get(server.addr, "/readyz").await;
        if response.status != 200 {
            break response;
        }
        assert!(Instant::now() < deadline, "the node still reports that it is ready");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };

    assert_eq!(response.status, 503);
    assert!(response.body.starts_with("not ready: "), "{response:?}");
    let not_ready_line = "jeton_ready 0";
    let metrics_text = get(server.addr, "/metrics").await.body;
    assert!(metrics_text.lines().any(|line| line == not_ready_line), "{metrics_text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_executed_operations_and_every_metric_is_documented() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;

    // Send the same request twice, for one rotation and one replay.
    for number in [2, 2] {
        server.tokens().rotate(with_deadline(holder.rotate(number))).await.expect("a response");
    }

    let bad_mac = jeton_wire::pb::v1::IssuedToken { mac: id(9), ..Default::default() };
    let forged_token = holder.next(&bad_mac);
    let wrong_client =
        jeton_wire::pb::v1::RotateRequest { client: "thief".to_owned(), ..forged_token.rotate(3) };
    server.tokens().rotate(with_deadline(wrong_client)).await.expect("a refusal, not a failure");

    let response = get(server.addr, "/metrics").await;
    assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    for line in [
        "jeton_ready 1",
        "jeton_raft_is_leader 1",
        "jeton_raft_voters 1",
        "jeton_operations_total{operation=\"create_family\",outcome=\"ok\"} 1",
        "jeton_operations_total{operation=\"rotate\",outcome=\"ok\"} 2",
        "jeton_operations_total{operation=\"rotate\",outcome=\"not_found\"} 1",
        "jeton_rotations_total{outcome=\"rotated\"} 1",
        "jeton_rotations_total{outcome=\"replayed\"} 1",
        "jeton_operations_outstanding 0",
        "jeton_operation_seconds_count{operation=\"rotate\"} 3",
    ] {
        assert!(response.body.lines().any(|l| l == line), "{line} is not in\n{}", response.body);
    }

    // Every documented metric is exported, and every exported metric is documented.
    for metric in METRICS {
        let header = format!("# TYPE {} {}", metric.name, metric.kind.as_str());
        assert!(response.body.lines().any(|l| l == header), "{header} is missing");
    }
    for line in response.body.lines().filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        let histogram_suffixes = ["_bucket", "_sum", "_count"];
        let base_name =
            histogram_suffixes.iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name);
        assert!(METRICS.iter().any(|metric| metric.name == base_name), "{line} is not listed");
        let value = line.rsplit(' ').next().unwrap_or_default();
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_time_is_exported_after_a_complete_backup() {
    let server = TestServer::start().await;
    let is_exported = async || {
        let metrics_text = get(server.addr, "/metrics").await.body;
        metrics_text.lines().any(|line| line.starts_with("jeton_backup_time_seconds "))
    };
    assert!(!is_exported().await);

    let mut client = BackupServiceClient::new(server.channel.clone());
    let backup_response = client.create_backup(CreateBackupRequest::default()).await;
    let mut backup_chunks = backup_response.expect("a backup").into_inner();
    while backup_chunks.message().await.expect("a part").is_some() {}
    assert!(is_exported().await);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_counted_by_kind() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;
    let mut wrong_client = holder.rotate(3);
    wrong_client.client = "thief".to_owned();
    server.tokens().rotate(with_deadline(wrong_client)).await.expect("a response");

    let body = get(server.addr, "/metrics").await.body;
    let line = "jeton_events_total{event=\"client_mismatch\"} 1";
    assert!(body.lines().any(|l| l == line), "{body}");
    server.stop().await;
}

#[test]
fn dashboard_and_alert_rules_are_up_to_date_and_use_existing_metrics() {
    assert_eq!(monitoring::unknown_metric_names(), [""; 0]);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (file, page) in [
        (monitoring::DASHBOARD, monitoring::dashboard()),
        (monitoring::RULES, monitoring::rules()),
        (monitoring::ALERTS_PAGE, monitoring::alerts()),
    ] {
        let committed_text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
        let command = "cargo run --example reference -- monitoring";
        assert!(committed_text == page, "{file} is out of date: run {command}");
    }
}

#[test]
fn the_reference_of_metrics_is_up_to_date() {
    let committed_page = include_str!("../../../../docs/reference/metrics.md");
    assert!(
        committed_page == reference(),
        "run: cargo run --example reference -- metrics > docs/reference/metrics.md"
    );
}
