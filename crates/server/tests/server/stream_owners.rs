//! Tests what happens to a Shared Signals stream when its owner is removed or loses its permission.

use std::time::Duration;

use jeton_harness::caller::Call;
use jeton_wire::pb::admin_v1 as admin;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::receivers::{create_api_identity, send_authorized};
use crate::signals::{ReceivedCalls, STREAM_PATH, spawn_receiver, start, wait_for_calls};
use crate::test_server::{TEST_TIMEOUT, TestServer, config};

/// A stream id in the format that the node generates when a receiver creates a stream itself.
const GENERATED_STREAM_ID: &str = "00112233445566778899aabbccddeeff";

/// A node with access control, an operator, and a receiver `siem` that may create streams.
struct Fixture {
    server: TestServer,
    /// The operator's `Authorization` header.
    ops: String,
    /// The `Authorization` header of the receiver `siem`.
    siem: String,
}

impl Fixture {
    async fn new() -> Self {
        let server = start().await;
        let grant = |role: admin::Role| admin::Grant { role: role.into(), tenant: String::new() };
        let roles = vec![grant(admin::Role::Operator), grant(admin::Role::AuthServer)];
        let operator = create_api_identity(&server, "ops", 1, roles).await;
        let siem =
            create_api_identity(&server, "siem", 2, vec![grant(admin::Role::ResourceServer)]).await;
        let [ops, siem] = [&operator, &siem].map(|key| format!("Bearer {}", key.reveal()));

        // Restart with access control, now that the identities exist.
        let dir = server.stop().await;
        let mut config = config(dir.path());
        (config.access_control, config.receiver_hosts) = (true, vec!["127.0.0.1:*".to_owned()]);
        Self { server: TestServer::start_as(dir, config, Some(operator)).await, ops, siem }
    }

    async fn call_as_operator(&self, path: &str, body: Value) -> Value {
        let response = send_authorized(&self.server, &self.ops, "POST", path, &body).await;
        assert_eq!(response.status, 200, "{response:?}");
        response.json()
    }

    async fn set_stream(&self, mut stream: Value) -> Value {
        stream["tenant"] = "acme".into();
        let set_request =
            self.call_as_operator("/admin/v1/SignalService/SetStream", json!({ "stream": stream }));
        set_request.await["stream"].take()
    }

    /// Sets the roles of the identity `name`, and creates the identity if `version` is 0. The
    /// test's receiver, `siem`, keeps its API key. Returns the streams that the identity no longer
    /// owns after the change.
    async fn set_roles(&self, name: &str, version: u64, roles: &[&str]) -> Value {
        let grants: Vec<_> = roles.iter().map(|role| json!({ "role": role })).collect();
        let keys = if name == "siem" && version > 0 { json!([{ "number": 1 }]) } else { json!([]) };
        let identity = json!({ "name": name, "version": version, "grants": grants, "keys": keys });
        let body = json!({ "identity": identity });
        self.call_as_operator("/admin/v1/AccessService/SetIdentity", body).await["streams"].take()
    }

    async fn remove_siem(&self) -> Value {
        let removal = json!({ "name": "siem", "version": "1" });
        self.call_as_operator("/admin/v1/AccessService/RemoveIdentity", removal).await["streams"]
            .take()
    }

    /// Creates a stream as the receiver `siem`, and returns the stream's id.
    async fn create_stream_as_siem(&self, stream: Value) -> String {
        let create_response =
            send_authorized(&self.server, &self.siem, "POST", STREAM_PATH, &stream).await;
        create_response.json()["stream_id"].as_str().expect("a stream").to_owned()
    }

    async fn log_out(&self, subject: &str) {
        let revocation = json!({ "tenant": "acme", "subject": subject });
        self.call_as_operator("/v1/RevocationService/RevokeWhere", revocation).await;
    }

    /// Polls the stream as `siem`, and returns the number of events.
    async fn poll(&self, id: &str) -> usize {
        let path = format!("/t/acme/ssf/poll/{id}");
        let request = json!({ "returnImmediately": true });
        let response =
            send_authorized(&self.server, &self.siem, "POST", &path, &request).await.json();
        response["sets"].as_object().map_or(0, serde_json::Map::len)
    }
}

fn push_delivery(url: &str) -> Value {
    json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url })
}

/// Builds the JSON object that the node returns for the stream `id` when the stream has lost its
/// owner.
fn released_stream(id: &str, disabled: bool) -> Value {
    json!({ "tenant": "acme", "id": id, "disabled": disabled })
}

async fn wait_for_push(calls: &ReceivedCalls, subject: &str) {
    wait_for_calls(calls, |calls| calls.iter().any(|call| call.claims["sub_id"]["sub"] == subject))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_an_identity_disables_its_streams_unless_an_operator_chose_their_url() {
    let fixture = Fixture::new().await;
    let (siem_url, siem_calls) = spawn_receiver(|_| Some(202)).await;
    let (operators_url, operator_calls) = spawn_receiver(|_| Some(202)).await;

    // `siem` owns three streams: one that it created, one that the operator configured (`kept`),
    // and one that the operator created and `siem` redirected to its own URL (`moved`).
    let id = fixture.create_stream_as_siem(json!({ "delivery": push_delivery(&siem_url) })).await;
    fixture.set_stream(json!({ "id": "kept", "pushUrl": operators_url, "owner": "siem" })).await;
    fixture.set_stream(json!({ "id": "moved", "poll": true, "owner": "siem" })).await;
    let redirect_request = json!({ "stream_id": "moved", "delivery": push_delivery(&siem_url) });
    assert_eq!(
        send_authorized(&fixture.server, &fixture.siem, "PATCH", STREAM_PATH, &redirect_request)
            .await
            .status,
        200
    );

    fixture.log_out("alice").await;
    wait_for_calls(&siem_calls, |calls| calls.len() >= 2).await;

    let streams = fixture.remove_siem().await;
    let streams = streams.as_array().expect("streams");
    for stream in
        [released_stream(&id, true), released_stream("kept", false), released_stream("moved", true)]
    {
        assert!(streams.contains(&stream), "{streams:?}");
    }

    // A new identity with the same name doesn't inherit the streams.
    assert_eq!(fixture.set_roles("siem", 0, &["ROLE_RESOURCE_SERVER"]).await, json!([]));
    fixture.log_out("bob").await;
    wait_for_push(&operator_calls, "bob").await;
    assert!(!format!("{:?}", siem_calls.lock()).contains("bob"));

    let list_request = json!({ "tenant": "acme" });
    let listing =
        fixture.call_as_operator("/admin/v1/SignalService/ListStreams", list_request).await;
    for stream in listing["streams"].as_array().expect("streams") {
        let is_disabled = stream["status"] == "STREAM_STATUS_DISABLED";
        assert!(stream["owner"] == "" && is_disabled == (stream["id"] != "kept"), "{stream}");
    }
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receiver_that_lost_its_role_can_poll_only_streams_that_an_operator_created() {
    let fixture = Fixture::new().await;
    let id = fixture.create_stream_as_siem(json!({})).await;
    fixture.set_stream(json!({ "id": "given", "poll": true, "owner": "siem" })).await;
    fixture.log_out("alice").await;

    // `siem` keeps its streams if its role is replaced by another role that also permits streams.
    assert_eq!(fixture.set_roles("siem", 1, &["ROLE_AUTH_SERVER"]).await, json!([]));
    assert_eq!(fixture.poll(&id).await, 1);

    // Without any role, `siem` loses the stream that it created itself.
    assert_eq!(fixture.set_roles("siem", 2, &[]).await, json!([released_stream(&id, true)]));
    assert_eq!((fixture.poll(&id).await, fixture.poll("given").await), (0, 1));
    fixture.server.stop().await;
}

/// A stream can have an owner that has lost its role: release 0.2.0 leaves such streams behind, and
/// so does a crash while the role is being withdrawn.
#[tokio::test(flavor = "multi_thread")]
async fn restoring_the_owners_role_does_not_resume_its_stream() {
    let fixture = Fixture::new().await;
    fixture.set_roles("siem", 1, &[]).await;
    let orphaned_stream = fixture
        .set_stream(json!({ "id": GENERATED_STREAM_ID, "poll": true, "owner": "siem" }))
        .await;
    assert_eq!(orphaned_stream["problem"]["allWait"], true, "{orphaned_stream}");
    fixture.log_out("alice").await;
    assert_eq!(fixture.poll(GENERATED_STREAM_ID).await, 0);

    // Granting the role again disables the stream instead of resuming it.
    let released_streams = fixture.set_roles("siem", 2, &["ROLE_RESOURCE_SERVER"]).await;
    assert_eq!(
        (released_streams, fixture.poll(GENERATED_STREAM_ID).await),
        (json!([released_stream(GENERATED_STREAM_ID, true)]), 0)
    );
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_events_are_not_pushed_after_the_owner_is_removed() {
    let fixture = Fixture::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/events", listener.local_addr().expect("an address"));
    let id = fixture.create_stream_as_siem(json!({ "delivery": push_delivery(&url) })).await;
    let set_status = async |status: &str| {
        let body = json!({ "stream_id": id, "status": status });
        send_authorized(&fixture.server, &fixture.siem, "POST", "/t/acme/ssf/status", &body).await
    };

    // Queue three events while the stream is paused.
    set_status("paused").await;
    for _ in 0..3 {
        fixture.log_out("alice").await;
    }
    set_status("enabled").await;

    // Remove the owner while the first push is waiting for its response.
    let (stream, _) = timeout(TEST_TIMEOUT, listener.accept()).await.expect("a call").expect("TCP");
    let call = Call::receive(stream).await.expect("valid HTTP").expect("a call");
    fixture.remove_siem().await;
    // The node may have hung up already.
    let _ = call.respond(202, "").await;

    // The other two events must not be pushed.
    assert!(timeout(Duration::from_millis(500), listener.accept()).await.is_err());
    fixture.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_are_paused_if_their_oauth_client_is_suspended_and_disabled_if_it_is_removed() {
    let fixture = Fixture::new().await;
    let (url, calls) = spawn_receiver(|_| Some(202)).await;
    let client = json!({ "tenant": "acme", "id": "apple", "revoke": "OAUTH_REACH_OWN" });
    fixture
        .call_as_operator(
            "/admin/v1/OauthClientService/SetOauthClient",
            json!({ "client": client }),
        )
        .await;

    fixture
        .set_stream(json!({ "id": GENERATED_STREAM_ID, "pushUrl": url, "owner": "client:apple" }))
        .await;
    fixture.log_out("alice").await;
    wait_for_push(&calls, "alice").await;

    // While the client is suspended, all events of its stream wait.
    let suspension = json!({ "tenant": "acme", "what": { "client": "apple" } });
    fixture.call_as_operator("/v1/RevocationService/Suspend", suspension).await;
    assert_eq!(
        fixture.set_stream(json!({ "id": GENERATED_STREAM_ID })).await["problem"]["allWait"],
        true
    );

    let removal = json!({ "tenant": "acme", "id": "apple", "version": "1" });
    let removal_response =
        fixture.call_as_operator("/admin/v1/OauthClientService/RemoveOauthClient", removal).await;
    assert_eq!(removal_response["streams"], json!([released_stream(GENERATED_STREAM_ID, true)]));
    fixture.server.stop().await;
}
