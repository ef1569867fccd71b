//! Streams of Shared Signals whose owners are removed, or lose their permission.

use std::time::Duration;

use jeton_harness::caller::Call;
use jeton_wire::pb::admin_v1 as admin;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::receivers::{known, show};
use crate::rig::{PATIENCE, Rig, config};
use crate::signals::{Calls, STREAM, receive_all, start, until};

/// An id like those of the streams that receivers create.
const RANDOM_ID: &str = "00112233445566778899aabbccddeeff";

/// A node with access control, an operator, and a receiver `siem` that may create streams.
struct Stage {
    rig: Rig,
    ops: String,
    siem: String,
}

impl Stage {
    async fn new() -> Self {
        let rig = start().await;
        let may = |role: admin::Role| admin::Grant { role: role.into(), tenant: String::new() };
        let roles = vec![may(admin::Role::Operator), may(admin::Role::AuthServer)];
        let operator = known(&rig, "ops", 1, roles).await;
        let siem = known(&rig, "siem", 2, vec![may(admin::Role::ResourceServer)]).await;
        let [ops, siem] = [&operator, &siem].map(|key| format!("Bearer {}", key.reveal()));
        let dir = rig.stop().await;
        let mut config = config(dir.path());
        (config.access_control, config.receiver_hosts) = (true, vec!["127.0.0.1:*".to_owned()]);
        Self { rig: Rig::start_as(dir, config, Some(operator)).await, ops, siem }
    }

    async fn operate(&self, path: &str, body: Value) -> Value {
        let answer = show(&self.rig, &self.ops, "POST", path, &body).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.json()
    }

    async fn set_stream(&self, mut stream: Value) -> Value {
        stream["tenant"] = "acme".into();
        let set = self.operate("/admin/v1/SignalService/SetStream", json!({ "stream": stream }));
        set.await["stream"].take()
    }

    /// Replaces an identity's roles, and keeps its key. Returns the streams that it has lost.
    async fn set_roles(&self, name: &str, version: u64, roles: &[&str]) -> Value {
        let grants: Vec<_> = roles.iter().map(|role| json!({ "role": role })).collect();
        let keys = if name == "siem" && version > 0 { json!([{ "number": 1 }]) } else { json!([]) };
        let identity = json!({ "name": name, "version": version, "grants": grants, "keys": keys });
        let body = json!({ "identity": identity });
        self.operate("/admin/v1/AccessService/SetIdentity", body).await["streams"].take()
    }

    async fn remove_siem(&self) -> Value {
        let gone = json!({ "name": "siem", "version": "1" });
        self.operate("/admin/v1/AccessService/RemoveIdentity", gone).await["streams"].take()
    }

    /// Lets `siem` create a stream, and returns its id.
    async fn create(&self, stream: Value) -> String {
        let made = show(&self.rig, &self.siem, "POST", STREAM, &stream).await;
        made.json()["stream_id"].as_str().expect("a stream").to_owned()
    }

    async fn log_out(&self, subject: &str) {
        let all = json!({ "tenant": "acme", "subject": subject });
        self.operate("/v1/RevocationService/RevokeWhere", all).await;
    }

    /// Polls the stream as `siem`, and returns the number of events.
    async fn poll(&self, id: &str) -> usize {
        let path = format!("/t/acme/ssf/poll/{id}");
        let now = json!({ "returnImmediately": true });
        let answer = show(&self.rig, &self.siem, "POST", &path, &now).await.json();
        answer["sets"].as_object().map_or(0, serde_json::Map::len)
    }
}

fn push_to(url: &str) -> Value {
    json!({ "method": "urn:ietf:rfc:8935", "endpoint_url": url })
}

fn released(id: &str, disabled: bool) -> Value {
    json!({ "tenant": "acme", "id": id, "disabled": disabled })
}

async fn until_pushed(calls: &Calls, subject: &str) {
    until(calls, |calls| calls.iter().any(|got| got.claims["sub_id"]["sub"] == subject)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_streams_of_a_removed_identity_stop_and_those_of_an_operator_stay() {
    let stage = Stage::new().await;
    let (own_url, own) = receive_all(|_| Some(202)).await;
    let (operators_url, operators) = receive_all(|_| Some(202)).await;
    let id = stage.create(json!({ "delivery": push_to(&own_url) })).await;
    stage.set_stream(json!({ "id": "kept", "pushUrl": operators_url, "owner": "siem" })).await;
    stage.set_stream(json!({ "id": "moved", "poll": true, "owner": "siem" })).await;
    let moved = json!({ "stream_id": "moved", "delivery": push_to(&own_url) });
    assert_eq!(show(&stage.rig, &stage.siem, "PATCH", STREAM, &moved).await.status, 200);
    stage.log_out("alice").await;
    until(&own, |calls| calls.len() >= 2).await;

    let streams = stage.remove_siem().await;
    let streams = streams.as_array().expect("streams");
    for stream in [released(&id, true), released("kept", false), released("moved", true)] {
        assert!(streams.contains(&stream), "{streams:?}");
    }
    assert_eq!(stage.set_roles("siem", 0, &["ROLE_RESOURCE_SERVER"]).await, json!([]));
    stage.log_out("bob").await;
    until_pushed(&operators, "bob").await;
    assert!(!format!("{:?}", own.lock()).contains("bob"));
    let all = json!({ "tenant": "acme" });
    let all = stage.operate("/admin/v1/SignalService/ListStreams", all).await;
    for stream in all["streams"].as_array().expect("streams") {
        let is_disabled = stream["status"] == "STREAM_STATUS_DISABLED";
        assert!(stream["owner"] == "" && is_disabled == (stream["id"] != "kept"), "{stream}");
    }
    stage.rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_identity_without_its_role_polls_only_what_an_operator_created() {
    let stage = Stage::new().await;
    let id = stage.create(json!({})).await;
    stage.set_stream(json!({ "id": "given", "poll": true, "owner": "siem" })).await;
    stage.log_out("alice").await;
    assert_eq!(stage.set_roles("siem", 1, &["ROLE_AUTH_SERVER"]).await, json!([]));
    assert_eq!(stage.poll(&id).await, 1);
    assert_eq!(stage.set_roles("siem", 2, &[]).await, json!([released(&id, true)]));
    assert_eq!((stage.poll(&id).await, stage.poll("given").await), (0, 1));
    stage.rig.stop().await;
}

/// Release 0.2.0 leaves streams with an owner that has lost its role, and so does a crash while the
/// role is being withdrawn.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_was_left_with_its_owner_delivers_nothing_and_is_not_inherited() {
    let stage = Stage::new().await;
    stage.set_roles("siem", 1, &[]).await;
    let left = stage.set_stream(json!({ "id": RANDOM_ID, "poll": true, "owner": "siem" })).await;
    assert_eq!(left["problem"]["allWait"], true, "{left}");
    stage.log_out("alice").await;
    assert_eq!(stage.poll(RANDOM_ID).await, 0);
    let lost = stage.set_roles("siem", 2, &["ROLE_RESOURCE_SERVER"]).await;
    assert_eq!((lost, stage.poll(RANDOM_ID).await), (json!([released(RANDOM_ID, true)]), 0));
    stage.rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_wait_for_their_push_are_not_sent_after_a_removal() {
    let stage = Stage::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/events", listener.local_addr().expect("an address"));
    let id = stage.create(json!({ "delivery": push_to(&url) })).await;
    let set_status = async |status: &str| {
        let body = json!({ "stream_id": id, "status": status });
        show(&stage.rig, &stage.siem, "POST", "/t/acme/ssf/status", &body).await
    };
    set_status("paused").await;
    for _ in 0..3 {
        stage.log_out("alice").await;
    }
    set_status("enabled").await;
    let (stream, _) = timeout(PATIENCE, listener.accept()).await.expect("a call").expect("one");
    let call = Call::take(stream).await.expect("it is HTTP").expect("a call");
    stage.remove_siem().await;
    // The node may have hung up already.
    let _ = call.answer(202, "").await;
    assert!(timeout(Duration::from_millis(500), listener.accept()).await.is_err());
    stage.rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_streams_of_an_oauth_client_wait_while_it_is_suspended_and_end_with_it() {
    let stage = Stage::new().await;
    let (url, calls) = receive_all(|_| Some(202)).await;
    let client = json!({ "tenant": "acme", "id": "apple", "revoke": "OAUTH_REACH_OWN" });
    stage.operate("/admin/v1/OauthClientService/SetOauthClient", json!({ "client": client })).await;
    stage.set_stream(json!({ "id": RANDOM_ID, "pushUrl": url, "owner": "client:apple" })).await;
    stage.log_out("alice").await;
    until_pushed(&calls, "alice").await;
    let apple = json!({ "tenant": "acme", "what": { "client": "apple" } });
    stage.operate("/v1/RevocationService/Suspend", apple).await;
    assert_eq!(stage.set_stream(json!({ "id": RANDOM_ID })).await["problem"]["allWait"], true);
    let gone = json!({ "tenant": "acme", "id": "apple", "version": "1" });
    let removed = stage.operate("/admin/v1/OauthClientService/RemoveOauthClient", gone).await;
    assert_eq!(removed["streams"], json!([released(RANDOM_ID, true)]));
    stage.rig.stop().await;
}
