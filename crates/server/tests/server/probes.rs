//! `/livez`, `/readyz` and `/metrics`.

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
use crate::rig::{PATIENCE, Rig, id, soon};
use crate::web::{get, request};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_serves_is_live_and_ready() {
    let rig = Rig::start().await;
    for path in ["/livez", "/readyz"] {
        let answer = get(rig.addr, path).await;
        assert_eq!((answer.status, answer.body.as_str()), (200, "ok\n"), "{path}");
    }
    let head = request(rig.addr, "HEAD", "/livez", &[], b"").await;
    assert_eq!((head.status, head.body.as_str()), (200, ""));
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_service_answers_health_checks_by_its_name() {
    let rig = Rig::start().await;
    let mut health = HealthClient::new(rig.channel.clone());
    let pool = DescriptorPool::decode(jeton_wire::DESCRIPTORS).expect("descriptors");
    let names: Vec<_> = pool.services().map(|service| service.full_name().to_owned()).collect();
    assert!(names.len() > 10, "{names:?}");
    // The health service lags slightly behind the node's readiness.
    let until = Instant::now() + PATIENCE;
    loop {
        let whole = health.check(soon(HealthCheckRequest::default())).await.expect("an answer");
        if whole.into_inner().status() == ServingStatus::Serving {
            break;
        }
        assert!(Instant::now() < until, "it does not serve");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for service in names.into_iter().chain([String::new()]) {
        let asked = HealthCheckRequest { service: service.clone() };
        let response = health.check(soon(asked)).await.expect("it is known").into_inner();
        assert_eq!(response.status(), ServingStatus::Serving, "{service}");
    }
    // A watch of an unknown service reports that, and stays open.
    let asked = HealthCheckRequest { service: "unknown".to_owned() };
    let mut watch = health.watch(asked).await.expect("it is watched").into_inner();
    let first = watch.message().await.expect("an answer").expect("it lasts");
    assert_eq!(first.status(), ServingStatus::ServiceUnknown);
    let next = tokio::time::timeout(Duration::from_millis(100), watch.message()).await;
    assert!(next.is_err(), "it lasts: {next:?}");
    drop(watch);
    rig.stop().await;
}

/// Waits until a node that lost its quorum reports that it is not ready, and why.
pub async fn says_not_ready(rig: &Rig) {
    let until = Instant::now() + PATIENCE;
    let answer = loop {
        let answer = get(rig.addr, "/readyz").await;
        if answer.status != 200 {
            break answer;
        }
        assert!(Instant::now() < until, "it never noticed");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert_eq!(answer.status, 503);
    assert!(answer.body.starts_with("not ready: "), "{answer:?}");
    let ready = "jeton_ready 0";
    let page = get(rig.addr, "/metrics").await.body;
    assert!(page.lines().any(|line| line == ready), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_page_shows_what_happened_and_nothing_that_is_not_listed() {
    let rig = Rig::start().await;
    let holder = rig.family(1).await;
    for number in [2, 2] {
        rig.tokens().rotate(soon(holder.rotate(number))).await.expect("an answer");
    }
    let nonsense = jeton_wire::pb::v1::IssuedToken { mac: id(9), ..Default::default() };
    let forged = holder.next(&nonsense);
    let stranger =
        jeton_wire::pb::v1::RotateRequest { client: "thief".to_owned(), ..forged.rotate(3) };
    rig.tokens().rotate(soon(stranger)).await.expect("a forged token is an answer");

    let answer = get(rig.addr, "/metrics").await;
    assert_eq!(answer.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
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
        assert!(answer.body.lines().any(|l| l == line), "{line} is not in\n{}", answer.body);
    }
    for metric in METRICS {
        let header = format!("# TYPE {} {}", metric.name, metric.kind.as_str());
        assert!(answer.body.lines().any(|l| l == header), "{header} is missing");
    }
    for line in answer.body.lines().filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        let parts = ["_bucket", "_sum", "_count"];
        let whole = parts.iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name);
        assert!(METRICS.iter().any(|metric| metric.name == whole), "{line} is not listed");
        let value = line.rsplit(' ').next().unwrap_or_default();
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_of_a_backup_is_shown_once_it_was_taken_whole() {
    let rig = Rig::start().await;
    let is_shown = async || {
        let page = get(rig.addr, "/metrics").await.body;
        page.lines().any(|line| line.starts_with("jeton_backup_time_seconds "))
    };
    assert!(!is_shown().await);
    let mut client = BackupServiceClient::new(rig.channel.clone());
    let parts = client.create_backup(CreateBackupRequest::default()).await;
    let mut parts = parts.expect("a backup").into_inner();
    while parts.message().await.expect("a part").is_some() {}
    assert!(is_shown().await);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_counted_by_kind() {
    let rig = Rig::start().await;
    let holder = rig.family(1).await;
    let mut stranger = holder.rotate(3);
    stranger.client = "thief".to_owned();
    rig.tokens().rotate(soon(stranger)).await.expect("an answer");
    let body = get(rig.addr, "/metrics").await.body;
    let line = "jeton_events_total{event=\"client_mismatch\"} 1";
    assert!(body.lines().any(|l| l == line), "{body}");
    rig.stop().await;
}

#[test]
fn dashboard_and_rules_are_up_to_date_and_know_the_metrics_that_there_are() {
    assert_eq!(monitoring::unknown_names(), [""; 0]);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (file, page) in [
        (monitoring::DASHBOARD, monitoring::dashboard()),
        (monitoring::RULES, monitoring::rules()),
        (monitoring::ALERTS_PAGE, monitoring::alerts()),
    ] {
        let written = std::fs::read_to_string(root.join(file)).unwrap_or_default();
        let command = "cargo run --example reference -- monitoring";
        assert!(written == page, "{file} is old: run {command}");
    }
}

#[test]
fn the_reference_of_metrics_is_up_to_date() {
    let written = include_str!("../../../../docs/reference/metrics.md");
    assert!(
        written == reference(),
        "run: cargo run --example reference -- metrics > docs/reference/metrics.md"
    );
}
