//! Tests that all endpoints apply the same admission rules, and record callers in the audit log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jeton_client::{ApiKey, Entropy as _, OsEntropy, SeededEntropy};
use jeton_core::ids::UnixMs;
use jeton_core::text::hex;
use jeton_raft::{Clock, NodeDependencies, SystemClock};
use jeton_server::config::Setting;
use jeton_server::{App, Config};
use jeton_wire::Failure;
use jeton_wire::pb::v1;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::audit::wait_for_audit_lines;
use crate::pipelines::blocked_read;
use crate::redis::Redis;
use crate::test_server::{CLIENT, TENANT, TEST_TIMEOUT, TestServer, config, with_deadline};
use crate::web::{call, get, request};

/// An endpoint that can end logins or stop the delivery of revocations.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Endpoint {
    Grpc,
    GrpcPipeline,
    Json,
    JsonTransaction,
    /// `EraseSubject`. It is not rate limited, because it bypasses the dispatcher that applies the
    /// rate limits to other operations.
    Erasure,
    OAuthRevocation,
    GlobalRevocationByClient,
    GlobalRevocationByKey,
    SharedSignals,
    RedisFlush,
    RedisFlushInScriptTransaction,
}

/// Each endpoint and its action name in the audit log.
const ENDPOINTS: [(Endpoint, &str); 11] = [
    (Endpoint::Grpc, "EndSession"),
    (Endpoint::GrpcPipeline, "RevokeWhere"),
    (Endpoint::Json, "RevokeFamily"),
    (Endpoint::JsonTransaction, "Transact"),
    (Endpoint::Erasure, "EraseSubject"),
    (Endpoint::OAuthRevocation, "RevokeToken"),
    (Endpoint::GlobalRevocationByClient, "RevokeWhere"),
    (Endpoint::GlobalRevocationByKey, "RevokeWhere"),
    (Endpoint::SharedSignals, "ChangeStream"),
    (Endpoint::RedisFlush, "FlushKeys"),
    (Endpoint::RedisFlushInScriptTransaction, "FlushKeys"),
];

/// Whether the node admitted a call, or why it refused the call, in a form that is the same for all
/// protocols.
#[derive(Debug, PartialEq)]
enum AdmissionOutcome {
    Admitted,
    Forbidden,
    OverLimit,
    Draining,
    AuditLogFails,
    DeadlineExceeded,
}

impl AdmissionOutcome {
    /// Determines from an error message why the node refused to admit a call. Returns `None` for
    /// errors with other causes.
    fn from_message(text: &str) -> Option<Self> {
        let known_messages = [
            ("may not", Self::Forbidden),
            ("NOAUTH", Self::Forbidden),
            ("has reached its limit", Self::OverLimit),
            ("is stopping", Self::Draining),
            ("audit log", Self::AuditLogFails),
            ("was stalled", Self::DeadlineExceeded),
        ];
        known_messages
            .into_iter()
            .find_map(|(fragment, outcome)| text.contains(fragment).then_some(outcome))
    }

    fn from_redis_reply(response: &str) -> Self {
        if response.starts_with('-') { Self::from_error(response) } else { Self::Admitted }
    }

    fn from_error(text: &str) -> Self {
        Self::from_message(text).unwrap_or_else(|| panic!("not a refusal by the admission: {text}"))
    }
}

/// A test caller. It has both an API key and an OAuth client with equivalent permissions, so that
/// it can use every endpoint.
struct Caller {
    name: &'static str,
    client: &'static str,
    key: ApiKey,
}

impl Caller {
    fn allowed() -> Self {
        let key = ApiKey::random(&SeededEntropy::new(1)).expect("a key");
        Self { name: "backend", client: CLIENT, key }
    }

    fn forbidden() -> Self {
        let key = ApiKey::random(&SeededEntropy::new(2)).expect("a key");
        Self { name: "reader", client: "gateway", key }
    }

    fn audit_name(&self, endpoint: Endpoint) -> String {
        match endpoint {
            Endpoint::OAuthRevocation | Endpoint::GlobalRevocationByClient => {
                format!("{TENANT}/{}", self.client)
            }
            _ => self.name.to_owned(),
        }
    }

    fn authenticated<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = with_deadline(message);
        let header = format!("Bearer {}", self.key.reveal()).parse().expect("a header");
        request.metadata_mut().insert("authorization", header);
        request
    }

    /// Opens a Redis connection and sends `AUTH`, ignoring the reply.
    async fn connect_redis(&self, server: &TestServer) -> Redis {
        let mut redis = Redis::connect(server).await;
        redis.execute(&["AUTH", TENANT, self.key.reveal()]).await;
        redis
    }
}

/// The login that the tests try to revoke.
struct Login {
    token: String,
    family: Value,
}

/// Creates both callers and a login, then restarts the node with the test's settings.
async fn start_node(change: impl FnOnce(&mut Config)) -> (TestServer, Login) {
    start_node_with(NodeDependencies::default(), change).await
}

async fn start_node_with(
    dependencies: NodeDependencies,
    change: impl FnOnce(&mut Config),
) -> (TestServer, Login) {
    let dir = tempfile::tempdir().expect("a directory");
    let base_config = config(dir.path());
    let server = crate::signals::start_in(dir, base_config).await;

    for (caller, role) in [(Caller::allowed(), "AUTH_SERVER"), (Caller::forbidden(), "AUDITOR")] {
        let hash = encode_base64(&caller.key.hash().0);
        let grants = json!([{ "role": format!("ROLE_{role}"), "tenant": TENANT }]);
        let identity =
            json!({ "name": caller.name, "keys": [{ "sha256": hash }], "grants": grants });
        let body = json!({ "identity": identity });
        let set_response = call(server.addr, "/admin/v1/AccessService/SetIdentity", &body).await;
        assert_eq!(set_response.status, 200, "{}", set_response.body);
    }

    let body = json!({ "tenant": TENANT, "subject": "alice", "client": CLIENT, "mint": true });
    let family_response = call(server.addr, "/v1/TokenService/CreateFamily", &body).await.json();
    let token = family_response["token"].as_str().expect("a token").to_owned();
    let login = Login { token, family: family_response["created"]["familyId"].clone() };

    let session = json!({ "tenant": TENANT, "session": "browser", "subject": "alice" });
    let session_response =
        call(server.addr, "/v1/SessionService/CreateSession", &session).await.json();
    assert!(session_response["created"].is_object(), "{session_response}");

    // Restart with the OAuth clients, an audit log and the test's own settings.
    let dir = server.stop().await;
    let mut config = config(dir.path());
    let hash = hex::encode(&Sha256::digest("secret"));
    let client = |id, rights| {
        format!("{{ id = \"{id}\", tenant = \"{TENANT}\", secret_sha256 = \"{hash}\", {rights} }}")
    };
    let clients = [client(CLIENT, "revoke = \"any\""), client("gateway", "introspect = \"any\"")];
    config.gateway_clients =
        Setting::from_text(&format!("[{}]", clients.join(", "))).expect("clients");

    config.audit_log = dir.path().join("audit.jsonl");
    change(&mut config);
    let app = App::build_with(dependencies, config).await.expect("a server");
    (TestServer::run(app, dir, Some(Caller::allowed().key)).await, login)
}

fn encode_base64(bytes: &[u8]) -> String {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes)
}

/// Tries to end the login through an endpoint.
async fn try_revoke(
    server: &TestServer,
    endpoint: Endpoint,
    caller: &Caller,
    login: &Login,
    redis: &mut Redis,
) -> AdmissionOutcome {
    const JSON: &str = "application/json";
    let bearer_auth = format!("Bearer {}", caller.key.reveal());
    let basic_auth =
        format!("Basic {}", encode_base64(format!("{}:secret", caller.client).as_bytes()));

    let post = async |path: &str, authorization: &str, content_type: &str, body: String| {
        let headers = [("authorization", authorization), ("content-type", content_type)];
        let response = request(server.addr, "POST", path, &headers, body.as_bytes()).await;
        if response.status < 300 {
            AdmissionOutcome::Admitted
        } else {
            AdmissionOutcome::from_error(&response.body)
        }
    };
    let call_json_api =
        async |path: &str, body: Value| post(path, &bearer_auth, JSON, body.to_string()).await;
    let global_revocation_path = "/t/acme/oauth2/global-token-revocation";
    let user = json!({ "sub_id": { "format": "opaque", "id": "alice" } });

    let mut bytes = [0; 16];
    OsEntropy.fill(&mut bytes).expect("random bytes");
    let tenant = TENANT.to_owned();
    let request_id = v1::RequestName { id: bytes.to_vec().into(), age_ms: 0 };
    let family = json!({ "tenant": TENANT, "familyId": login.family });

    match endpoint {
        Endpoint::Grpc => {
            let request = Some(request_id);
            let session = "browser".to_owned();
            let end_request =
                v1::EndSessionRequest { tenant, request, session, ..Default::default() };
            let mut sessions =
                v1::session_service_client::SessionServiceClient::new(server.channel.clone());
            let end_result = sessions.end_session(caller.authenticated(end_request)).await;
            end_result.map_or_else(
                |status| AdmissionOutcome::from_error(status.message()),
                |_| AdmissionOutcome::Admitted,
            )
        }
        Endpoint::GrpcPipeline => {
            let request = Some(request_id);
            let subject = "alice".to_owned();
            let revoke_request =
                v1::RevokeWhereRequest { tenant, request, subject, ..Default::default() };
            let request = Some(v1::operation::Request::RevokeWhere(revoke_request));
            let operation = v1::Operation { deadline_ms: 20_000, request, ..Default::default() };
            let message = v1::PipelineRequest { operations: vec![operation] };
            let stream = server
                .pipelines()
                .pipeline(caller.authenticated(tokio_stream::iter([message])))
                .await;
            let response = stream.expect("a stream").into_inner().message().await;
            match response.expect("an answer").expect("results").results.remove(0).response {
                Some(v1::operation_result::Response::Failure(failure)) => {
                    AdmissionOutcome::from_error(&Failure::from(failure).message)
                }
                _ => AdmissionOutcome::Admitted,
            }
        }
        Endpoint::Json => call_json_api("/v1/RevocationService/RevokeFamily", family).await,
        Endpoint::JsonTransaction => {
            let transaction_operations = json!([{ "revokeFamily": { "familyId": login.family } }]);
            call_json_api(
                "/v1/TransactionService/Transact",
                json!({ "tenant": TENANT, "then": transaction_operations }),
            )
            .await
        }
        Endpoint::Erasure => {
            let subject = json!({ "tenant": TENANT, "subject": "alice" });
            call_json_api("/v1/SubjectService/EraseSubject", subject).await
        }
        Endpoint::OAuthRevocation => {
            let content_type = "application/x-www-form-urlencoded";
            post("/oauth2/revoke", &basic_auth, content_type, format!("token={}", login.token))
                .await
        }
        Endpoint::GlobalRevocationByClient => {
            post(global_revocation_path, &basic_auth, JSON, user.to_string()).await
        }
        Endpoint::GlobalRevocationByKey => call_json_api(global_revocation_path, user).await,
        Endpoint::SharedSignals => call_json_api("/t/acme/ssf/stream", json!({})).await,
        Endpoint::RedisFlush => {
            AdmissionOutcome::from_redis_reply(&redis.execute(&["FLUSHDB"]).await)
        }
        Endpoint::RedisFlushInScriptTransaction => {
            let reply = redis.execute(&["MULTI"]).await;
            if reply != "OK" {
                return AdmissionOutcome::from_redis_reply(&reply);
            }
            redis.execute(&["EVAL", "return redis.call('SET', KEYS[1], '1')", "1", "key"]).await;
            redis.execute(&["FLUSHDB"]).await;
            AdmissionOutcome::from_redis_reply(&redis.execute(&["EXEC"]).await)
        }
    }
}

/// Waits for a matching audit line of this caller, and checks its address and tenant.
async fn wait_for_audit_line(
    server: &TestServer,
    name: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Value {
    let is_match = |line: &Value| line["user.name"] == name && is_wanted(line);
    let audit_lines = wait_for_audit_lines(server, |lines| lines.iter().any(is_match)).await;
    let line = audit_lines.into_iter().find(is_match).expect("the line");
    assert_eq!((&line["source.ip"], &line["jeton.tenant"]), (&json!("127.0.0.1"), &json!(TENANT)));
    line
}

#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_audits_revocations_and_refused_callers() {
    let allowed_caller = Caller::allowed();
    let forbidden_caller = Caller::forbidden();
    for (endpoint, action) in ENDPOINTS {
        let (server, login) = start_node(|config| config.access_control = true).await;

        // A caller without permission is refused, and the refusal is audited.
        let mut redis = forbidden_caller.connect_redis(&server).await;
        let line_count = wait_for_audit_lines(&server, |lines| lines.len() > 1).await.len();
        let outcome = try_revoke(&server, endpoint, &forbidden_caller, &login, &mut redis).await;
        assert_eq!(outcome, AdmissionOutcome::Forbidden, "{endpoint:?}");

        let refusal = wait_for_audit_lines(&server, |lines| lines.len() > line_count)
            .await
            .remove(line_count);
        let is_redis =
            matches!(endpoint, Endpoint::RedisFlush | Endpoint::RedisFlushInScriptTransaction);
        // For Redis, the refusal's audit line has no user name, because the caller's `AUTH` has
        // failed. The failed `AUTH` has its own audit line.
        let name =
            if is_redis { Value::Null } else { forbidden_caller.audit_name(endpoint).into() };
        assert_eq!((&refusal["user.name"], &refusal["event.outcome"]), (&name, &json!("failure")));
        assert_eq!(refusal["source.ip"], "127.0.0.1", "{endpoint:?}");
        wait_for_audit_line(&server, forbidden_caller.name, |line| line["event.action"] == "redis")
            .await;

        // A permitted caller's revocation is audited, without the token.
        let mut redis = allowed_caller.connect_redis(&server).await;
        assert_eq!(
            try_revoke(&server, endpoint, &allowed_caller, &login, &mut redis).await,
            AdmissionOutcome::Admitted
        );
        let line = wait_for_audit_line(&server, &allowed_caller.audit_name(endpoint), |entry| {
            entry["event.action"] == action
        })
        .await;
        assert!(!line.to_string().contains(&login.token), "{line}");
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_refuses_revocations_while_a_required_audit_log_is_unwritable() {
    let (server, login) = start_node(|config| {
        config.audit_log = "/dev/full".into();
        config.audit_log_required = true;
    })
    .await;

    // Every write to /dev/full fails. Wait until the node has noticed.
    let deadline = Instant::now() + TEST_TIMEOUT;
    while get(server.addr, "/metrics").await.body.contains("audit_lines_total{result=\"lost\"} 0") {
        assert!(Instant::now() < deadline, "the first line was never lost");
    }

    let caller = Caller::allowed();
    let mut redis = caller.connect_redis(&server).await;
    assert_eq!(redis.execute(&["SET", "session", "alice"]).await, "OK");

    for (endpoint, _) in ENDPOINTS {
        let outcome = try_revoke(&server, endpoint, &caller, &login, &mut redis).await;
        assert_eq!(outcome, AdmissionOutcome::AuditLogFails, "{endpoint:?}");
    }

    // The refused calls had no effect.
    assert_eq!(redis.execute(&["GET", "session"]).await, "alice");
    let body = json!({ "tenant": TENANT, "client": CLIENT, "token": { "text": login.token } });
    let validate_response = call(server.addr, "/v1/TokenService/Validate", &body).await.json();
    assert!(validate_response["active"].is_object(), "{validate_response}");
    server.stop().await;
}

/// A clock that a test can advance by whole seconds, as if the machine had been suspended.
#[derive(Default)]
struct SuspendedClock(AtomicU64);

impl Clock for SuspendedClock {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0 + 1_000 * self.0.load(Ordering::Acquire))
    }

    fn uptime(&self) -> Duration {
        SystemClock.uptime() + Duration::from_secs(self.0.load(Ordering::Acquire))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_refuses_a_write_whose_deadline_passed_during_a_stall() {
    let clock = Arc::new(SuspendedClock::default());
    let dependencies =
        NodeDependencies { clock: Arc::clone(&clock) as _, ..NodeDependencies::default() };
    let (server, login) = start_node_with(dependencies, |_| {}).await;
    let simulate_stall = |seconds: u64| clock.0.fetch_add(seconds, Ordering::AcqRel);
    let caller = Caller::allowed();
    let mut redis = caller.connect_redis(&server).await;

    // A write still succeeds if the node stalls for less time than the write's deadline allows.
    simulate_stall(1);
    assert_eq!(redis.execute(&["SET", "session", "alice"]).await, "OK", "within the deadline");

    for (endpoint, _) in ENDPOINTS {
        simulate_stall(TEST_TIMEOUT.as_secs());
        assert_eq!(
            try_revoke(&server, endpoint, &caller, &login, &mut redis).await,
            AdmissionOutcome::DeadlineExceeded,
            "{endpoint:?}"
        );
    }

    simulate_stall(TEST_TIMEOUT.as_secs());
    let member = json!({ "nodeId": 9 });
    let remove_response = call(server.addr, "/admin/v1/ClusterService/RemoveMember", &member).await;
    assert_eq!(
        AdmissionOutcome::from_error(&remove_response.body),
        AdmissionOutcome::DeadlineExceeded
    );

    // Reads are still served, and show that the refused writes had no effect.
    let list_response = call(server.addr, "/admin/v1/TenantService/ListTenants", &json!({})).await;
    assert_eq!(list_response.status, 200, "{}", list_response.body);
    assert_eq!(redis.execute(&["GET", "session"]).await, "alice");
    let body = json!({ "tenant": TENANT, "client": CLIENT, "token": { "text": login.token } });
    let validate_response = call(server.addr, "/v1/TokenService/Validate", &body).await.json();
    assert!(validate_response["active"].is_object(), "{validate_response}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_refuses_a_tenant_over_its_rate_limit() {
    let limits = Setting::from_text("[{ tenant = \"acme\", per_second = 1 }]").expect("limits");
    let (server, login) = start_node(|config| config.limits = limits).await;
    let caller = Caller::allowed();
    let mut redis = caller.connect_redis(&server).await;

    for (endpoint, _) in
        ENDPOINTS.into_iter().filter(|(endpoint, _)| *endpoint != Endpoint::Erasure)
    {
        // Repeat the call until it exceeds the rate limit.
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            match try_revoke(&server, endpoint, &caller, &login, &mut redis).await {
                AdmissionOutcome::OverLimit => break,
                outcome => assert_eq!(outcome, AdmissionOutcome::Admitted, "{endpoint:?}"),
            }
            assert!(Instant::now() < deadline, "{endpoint:?} is never limited");
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_refuses_new_calls_during_graceful_shutdown() {
    let (mut server, login) = start_node(|config| config.drain_ms = 60_000).await;
    let caller = Caller::allowed();
    let mut redis = caller.connect_redis(&server).await;

    // Start a read that blocks for a minute, so that the node can't finish draining.
    let message = v1::PipelineRequest { operations: vec![blocked_read(1, 60_000)] };
    let _waiting = server.pipelines().pipeline(with_deadline(tokio_stream::iter([message]))).await;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !get(server.addr, "/metrics").await.body.contains("\njeton_operations_outstanding 1\n") {
        assert!(Instant::now() < deadline, "the read never began");
    }

    server.request_stop();
    while !get(server.addr, "/readyz").await.body.contains("stop") {
        assert!(Instant::now() < deadline, "the node never began to drain");
    }

    for (endpoint, _) in ENDPOINTS {
        assert_eq!(
            try_revoke(&server, endpoint, &caller, &login, &mut redis).await,
            AdmissionOutcome::Draining,
            "{endpoint:?}"
        );
    }
    assert!(!server.status().await.ready, "the status must report that the node is not ready");
}
