//! Tests the API for plain JSON callers: tokens that the node mints and accepts as text, and the
//! record operations that frameworks use.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::test_server::{CLIENT, TENANT, TestServer};
use crate::web::call;

const CREATE: &str = "/v1/TokenService/CreateFamily";
const KEY: &str = "CQkJCQkJCQkJCQkJCQkJCQ==";

async fn call_ok(addr: SocketAddr, path: &str, mut request: Value) -> Value {
    request["tenant"] = json!(TENANT);
    let response = call(addr, path, &request).await;
    assert_eq!(response.status, 200, "{response:?}");
    response.json()
}

async fn rotate(addr: SocketAddr, token: &Value) -> Value {
    let request = json!({ "client": CLIENT, "token": { "text": token } });
    call_ok(addr, "/v1/TokenService/Rotate", request).await
}

/// When a node generates a token itself, it derives the family id from the request id and the
/// tenant's key. After a tenant is deleted and created again, the node must use the new key. With
/// the old key, it would derive a different id than the other nodes.
#[tokio::test(flavor = "multi_thread")]
async fn recreated_tenant_derives_family_ids_from_its_new_key() {
    let server = TestServer::start().await;
    let login =
        json!({ "subject": "alice", "client": CLIENT, "mint": true, "request": { "id": KEY } });
    let before = call_ok(server.addr, CREATE, login.clone()).await;

    // Delete the tenant, and create a new one with the same name.
    call_ok(server.addr, "/admin/v1/TenantService/DeleteTenant", json!({ "forever": true })).await;
    let reuse = json!({ "reuseName": true, "requestId": "AQAAAAAAAAAAAAAAAAAAAA==" });
    call_ok(server.addr, "/admin/v1/TenantService/CreateTenant", reuse).await;

    let after = call_ok(server.addr, CREATE, login).await;
    assert!(after["created"].is_object(), "{after}");
    assert_ne!(after["created"]["familyId"], before["created"]["familyId"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_request_returns_the_same_server_generated_token() {
    let server = TestServer::start().await;
    for (opaque, request_id, other_request_id) in [
        (false, "AAAAAAAAAAAAAAAAAAAAAA==", "AQAAAAAAAAAAAAAAAAAAAA=="),
        (true, "AgAAAAAAAAAAAAAAAAAAAA==", "AwAAAAAAAAAAAAAAAAAAAA=="),
    ] {
        let create_request = |request_id: &str| {
            json!({ "subject": "alice", "client": CLIENT, "mint": true, "opaque": opaque,
                    "request": { "id": request_id } })
        };

        // The same request id yields the same token, and another request id yields another token.
        let first_token =
            call_ok(server.addr, CREATE, create_request(request_id)).await["token"].clone();
        assert_eq!(
            call_ok(server.addr, CREATE, create_request(request_id)).await["token"],
            first_token
        );
        let other_token =
            call_ok(server.addr, CREATE, create_request(other_request_id)).await["token"].clone();
        assert!(other_token != "" && other_token != first_token, "{other_token}");

        let rotation = rotate(server.addr, &first_token).await;
        assert!(rotation["rotated"].is_object(), "{rotation}");
        let retry = rotate(server.addr, &first_token).await;
        assert!(retry["replayed"].is_object(), "{retry}");
        assert_eq!(retry["token"], rotation["token"], "a replay returns the same successor");
        assert_eq!(rotation["token"].as_str().expect("a text").starts_with("jrt_"), !opaque);

        let validation = json!({ "token": { "text": rotation["token"] } });
        let validation = call_ok(server.addr, "/v1/TokenService/Validate", validation).await;
        assert!(validation["active"].is_object(), "{validation}");
    }

    let unknown_token_response =
        rotate(server.addr, &json!("a text that nobody has ever issued")).await;
    assert_eq!(
        unknown_token_response["refusal"]["code"], "CODE_NOT_FOUND",
        "{unknown_token_response}"
    );
    assert_eq!(unknown_token_response["token"], "");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn record_can_be_partly_updated_and_can_still_be_read_after_it_is_consumed() {
    let server = TestServer::start().await;

    // Builds a request for the test's record, with the given additional fields.
    let record = |fields: Value| {
        let mut record = json!({ "kind": "code", "key": KEY });
        record
            .as_object_mut()
            .expect("an object")
            .extend(fields.as_object().cloned().expect("an object"));
        record
    };

    let put = record(json!({ "value": "AAAA", "lifetimeMs": "60000", "indexKeys": [KEY] }));
    call_ok(server.addr, "/v1/RecordService/PutRecord", put).await;
    let change = record(json!({ "value": "AQEB" }));
    let update_response = call_ok(server.addr, "/v1/RecordService/UpdateRecord", change).await;
    assert_eq!(update_response["version"], "2", "{update_response}");

    // Only the first `Consume` succeeds.
    let consume = json!({ "record": record(json!({ "keepValue": true })) });
    let first_consume = call_ok(server.addr, "/v1/RecordService/Consume", consume.clone()).await;
    assert_eq!(first_consume["first"]["value"], "AQEB", "{first_consume}");
    let second_consume = call_ok(server.addr, "/v1/RecordService/Consume", consume).await;
    assert_eq!(second_consume["refusal"]["code"], "CODE_ALREADY", "{second_consume}");

    // The update has kept the index key, and `keepValue` has kept the value readable.
    let index_query = json!({ "kind": "code", "indexKey": KEY });
    let get_response = call_ok(server.addr, "/v1/RecordService/GetRecord", index_query).await;
    assert_eq!(get_response["record"]["value"], "AQEB", "{get_response}");
    assert!(get_response["record"]["consumedAtUnixMs"].is_string(), "{get_response}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_extend_the_idle_lifetime_of_a_record() {
    const IDLE_LIFETIME: Duration = Duration::from_secs(4);
    let server = TestServer::start().await;
    let put = json!({ "kind": "client", "key": KEY, "value": "AAAA", "indexKeys": [KEY],
                      "idleMs": IDLE_LIFETIME.as_millis().to_string() });
    call_ok(server.addr, "/v1/RecordService/PutRecord", put).await;

    // Without reads, the record would expire after 1.25 times its idle lifetime.
    let deadline = Instant::now() + IDLE_LIFETIME * 3 / 2;
    while Instant::now() < deadline {
        let read = json!({ "kind": "client", "key": KEY });
        let response = call_ok(server.addr, "/v1/RecordService/GetRecord", read).await;
        assert!(response["record"].is_object(), "{response}");
        sleep(Duration::from_millis(100)).await;
    }

    // Listing a record does not extend its lifetime.
    let deadline = Instant::now() + IDLE_LIFETIME * 5;
    let list = json!({ "kind": "client", "indexKey": KEY });
    while call_ok(server.addr, "/v1/RecordService/FindRecords", list.clone())
        .await
        .to_string()
        .contains(KEY)
    {
        assert!(Instant::now() < deadline, "the idle record never expired");
        sleep(Duration::from_millis(100)).await;
    }
    server.stop().await;
}
