//! Tests the audit log.

use std::time::Duration;

use jeton_server::config::Setting;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::v1;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::pipelines::{Pipeline, operation};
use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, config, id, with_deadline};
use crate::web::request;

/// Polls the server's `audit.jsonl` until its lines satisfy `is_complete`, and returns them.
pub async fn wait_for_audit_lines(
    server: &TestServer,
    is_complete: impl Fn(&[Value]) -> bool,
) -> Vec<Value> {
    let file = server.dir.path().join("audit.jsonl");
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let text = std::fs::read_to_string(&file).expect("a log");
        // Ignore a last line that is still being written.
        let complete_lines = text.rfind('\n').map_or("", |end| &text[..end]);
        let lines: Vec<Value> =
            complete_lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        if is_complete(&lines) {
            return lines;
        }

        assert!(Instant::now() < deadline, "timed out waiting for audit lines: {text}");
        sleep(Duration::from_millis(10)).await;
    }
}

async fn start_with_audit_log() -> TestServer {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.audit_log = dir.path().join("audit.jsonl");
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;
    server
}

/// `X-Forwarded-For` is honored only from a configured proxy, so a caller can't fake its address.
#[tokio::test(flavor = "multi_thread")]
async fn audit_line_records_the_address_behind_a_trusted_proxy() {
    for (proxies, expected_ip) in
        [(vec!["127.0.0.1".to_owned()], "203.0.113.9"), (vec![], "127.0.0.1")]
    {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = config(dir.path());
        config.audit_log = dir.path().join("audit.jsonl");
        config.trusted_proxies = proxies;
        let server = TestServer::start_with(dir, config).await;

        let headers = [("content-type", "application/json"), ("x-forwarded-for", "203.0.113.9")];
        let body = json!({ "tenant": "behind" }).to_string();
        let path = "/admin/v1/TenantService/CreateTenant";
        let response = request(server.addr, "POST", path, &headers, body.as_bytes()).await;
        assert_eq!(response.status, 200);

        let is_creation = |line: &Value| line["jeton.tenant"] == "behind";
        let entries = wait_for_audit_lines(&server, |lines| lines.iter().any(is_creation)).await;
        let line = entries.into_iter().find(is_creation).expect("a line");
        assert_eq!(line["source.ip"], expected_ip);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_calls_and_bulk_revocations_are_audited() {
    let server = start_with_audit_log().await;
    // The node writes the audit line before it responds, so the line must already exist.
    let entries = wait_for_audit_lines(&server, |_| true).await;
    let creation = entries.last().expect("a line");
    assert_eq!(
        (&creation["event.action"], &creation["event.outcome"]),
        (&json!("CreateTenant"), &json!("success"))
    );
    assert_eq!(
        (&creation["jeton.tenant"], &creation["source.ip"]),
        (&json!(TENANT), &json!("127.0.0.1"))
    );
    let expected = json!({ "tenant": TENANT, "requestId": "fa".repeat(16) });
    assert_eq!(
        creation["jeton.request"], expected,
        "the request id is the only bytes field that is logged"
    );

    // A failed call is audited, too, with its trace id.
    let headers = [("content-type", "application/json")];
    let body = json!({ "tenant": "nobody", "settings": { "shadow": true } }).to_string();
    let path = "/admin/v1/TenantService/SetTenant";
    let trace_id = "4bf92f3577b34da6a3ce929d0e0e4736";
    let traceparent = format!("00-{trace_id}-00f067aa0ba902b7-01");
    let headers_with_trace = [headers[0], ("traceparent", &*traceparent)];
    let response = request(server.addr, "POST", path, &headers_with_trace, body.as_bytes()).await;
    assert_ne!(response.status, 200);

    let entries = wait_for_audit_lines(&server, |_| true).await;
    let failure_line = entries.last().expect("a line");
    assert_eq!(
        (&failure_line["event.action"], &failure_line["event.outcome"]),
        (&json!("SetTenant"), &json!("failure"))
    );
    assert_eq!(failure_line["jeton.request"]["settings"], json!({ "shadow": true }));
    assert_eq!(
        (&failure_line["trace.id"], &creation["trace.id"]),
        (&json!(trace_id), &Value::Null)
    );

    // The audit line must not contain the credentials with which the node calls a receiver.
    let stream = json!({ "tenant": TENANT, "id": "rp", "poll": true });
    let body = json!({ "stream": stream, "authorization": "QmVhcmVyIHNlY3JldA==" }).to_string();
    let path = "/admin/v1/SignalService/SetStream";
    request(server.addr, "POST", path, &headers, body.as_bytes()).await;
    let entries = wait_for_audit_lines(&server, |_| true).await;
    let set_stream_line = entries.last().expect("a line");
    assert_eq!(
        set_stream_line["jeton.request"],
        json!({ "stream": stream }),
        "no credentials are logged"
    );

    // A bulk revocation is audited with its reason and position.
    let revoke_request = v1::RevokeWhereRequest {
        tenant: TENANT.to_owned(),
        request: Some(v1::RequestName { id: id(7), age_ms: 0 }),
        subject: "alice".to_owned(),
        reason: "a \"stolen\" laptop".to_owned(),
        ..Default::default()
    };
    server.revocations().revoke_where(with_deadline(revoke_request)).await.expect("revoked");

    let is_revocation_line = |line: &Value| line["event.action"] == "RevokeWhere";
    let entries = wait_for_audit_lines(&server, |lines| lines.iter().any(is_revocation_line)).await;
    let revocation_line = entries.iter().find(|line| is_revocation_line(line)).expect("a line");
    assert_eq!(revocation_line["jeton.request"]["reason"], "a \"stolen\" laptop");
    assert!(revocation_line["jeton.position"].is_string(), "{revocation_line}");

    let get_status_lines = entries.iter().filter(|line| line["event.action"] == "GetStatus");
    assert_eq!(get_status_lines.count(), 0, "status requests are not audited");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unwritable_audit_log_blocks_admin_calls_only_if_auditing_is_required() {
    for required in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = config(dir.path());
        config.audit_log = "/dev/full".into();
        config.audit_log_required = required;
        let server = TestServer::start_with(dir, config).await;

        let tenant = admin::CreateTenantRequest {
            tenant: TENANT.to_owned(),
            request_id: id(250),
            ..Default::default()
        };
        let result = server.tenants().create_tenant(with_deadline(tenant)).await;
        if required {
            let status = result.expect_err("a call that can't be audited is refused");
            assert_eq!(status.code(), Code::Unavailable);
            assert!(status.message().contains("audit log"), "{status}");
        } else {
            drop(result.expect("the log need not be written"))
        }

        let metrics_text = request(server.addr, "GET", "/metrics", &[], b"").await.body;
        let lost_lines_metric =
            metrics_text.lines().find(|line| line.contains("audit_lines_total{result=\"lost\"}"));
        assert!(
            lost_lines_metric.is_some_and(|line| !line.ends_with(" 0")),
            "{lost_lines_metric:?}"
        );
        server.stop().await;
    }
}

/// A call is executed even if its caller hangs up before the response.
#[tokio::test(flavor = "multi_thread")]
async fn call_is_audited_even_if_the_caller_disconnects() {
    let server = start_with_audit_log().await;
    for n in 0..30 {
        let body = json!({ "tenant": format!("t{n}") }).to_string();
        let head = [
            "POST /admin/v1/TenantService/CreateTenant HTTP/1.1",
            "Host: node",
            "Content-Type: application/json",
        ];
        let head = head.join("\r\n");
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(server.addr).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("sent");
        // Disconnect after a varying delay, to interrupt the calls at different stages.
        sleep(Duration::from_millis(n % 7)).await;
    }

    let is_creation_line = |line: &&Value| {
        line["event.action"] == "CreateTenant" && line["event.outcome"] == "success"
    };
    // Poll until each created tenant has an audit line, since some calls may still be in flight.
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let request = admin::ListTenantsRequest { page_size: 100, ..Default::default() };
        let list_response = server
            .tenants()
            .list_tenants(with_deadline(request))
            .await
            .expect("tenants")
            .into_inner();
        let audited_count =
            wait_for_audit_lines(&server, |_| true).await.iter().filter(is_creation_line).count();
        if audited_count == list_response.tenants.len() && audited_count > 1 {
            break;
        }
        assert!(
            Instant::now() < deadline,
            "{} tenants exist, and {audited_count} have lines",
            list_response.tenants.len()
        );
        sleep(Duration::from_millis(20)).await;
    }
    server.stop().await;
}

/// Guessing client secrets is throttled, while callers with the right secret are not delayed.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_client_secrets_are_throttled() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    let hash = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    let client = format!(
        "[{{ id = \"web\", tenant = \"acme\", secret_sha256 = \"{hash}\", revoke = \"own\" }}]"
    );
    config.gateway_clients = Setting::from_text(&client).expect("a client");
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;

    let headers = [("content-type", "application/x-www-form-urlencoded")];
    let guess_secret = |n: usize| {
        let form = format!("token=x&client_id=web&client_secret=guess{n}");
        async move {
            let body = form.as_bytes();
            request(server.addr, "POST", "/oauth2/revoke", &headers, body).await
        }
    };

    let started = Instant::now();
    let responses = futures::future::join_all((0..16).map(guess_secret)).await;
    assert!(responses.iter().all(|response| response.json()["error"] == "invalid_client"));
    assert!(started.elapsed() >= Duration::from_millis(600), "{:?}", started.elapsed());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_flushes_a_burst_of_logouts_to_the_audit_log() {
    const LOGOUTS: u64 = 2_500;
    let server = start_with_audit_log().await;
    server.family(1).await;
    let revoke = |tag: u64| {
        let request_id =
            v1::RequestName { id: u128::from(tag).to_be_bytes().to_vec().into(), age_ms: 0 };
        let tenant = TENANT.to_owned();
        let request = Some(request_id);
        let revoke =
            v1::RevokeFamilyRequest { tenant, request, family_id: id(1), ..Default::default() };
        operation(tag, v1::operation::Request::RevokeFamily(revoke))
    };

    let mut pipeline = Pipeline::open(&server).await;
    let tags: Vec<u64> = (1..=LOGOUTS).collect();
    for tags in tags.chunks(250) {
        pipeline.send(tags.iter().copied().map(revoke).collect()).await;
        pipeline.responses(tags.len()).await;
    }

    let dir = server.stop().await;
    let text = std::fs::read_to_string(dir.path().join("audit.jsonl")).expect("a log");
    let mut audited_count = 0;
    for line in text.lines().filter(|line| line.contains("RevokeFamily")) {
        let line: Value = serde_json::from_str(line).expect("JSON");
        assert!(line["source.ip"] == "127.0.0.1" && line["jeton.tenant"] == TENANT, "{line}");
        // One line may summarize several calls.
        audited_count += line["jeton.count"].as_u64().unwrap_or(1);
    }
    assert_eq!(audited_count, LOGOUTS);
}
