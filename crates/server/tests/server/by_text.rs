//! Tests the API for plain JSON callers: tokens that the node mints and accepts as text, and the
//! record operations that frameworks use.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::rig::{CLIENT, Rig, TENANT};
use crate::web::call;

const CREATE: &str = "/v1/TokenService/CreateFamily";
const KEY: &str = "CQkJCQkJCQkJCQkJCQkJCQ==";

async fn asked(addr: SocketAddr, path: &str, mut request: Value) -> Value {
    request["tenant"] = json!(TENANT);
    let answer = call(addr, path, &request).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

async fn rotate(addr: SocketAddr, token: &Value) -> Value {
    let request = json!({ "client": CLIENT, "token": { "text": token } });
    asked(addr, "/v1/TokenService/Rotate", request).await
}

/// If a node kept the deleted tenant's key, its response to a retry would differ from other nodes'.
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_with_a_reused_name_derives_families_from_its_own_key() {
    let rig = Rig::start().await;
    let login =
        json!({ "subject": "alice", "client": CLIENT, "mint": true, "request": { "id": KEY } });
    let before = asked(rig.addr, CREATE, login.clone()).await;
    asked(rig.addr, "/admin/v1/TenantService/DeleteTenant", json!({ "forever": true })).await;
    let reuse = json!({ "reuseName": true, "requestId": "AQAAAAAAAAAAAAAAAAAAAA==" });
    asked(rig.addr, "/admin/v1/TenantService/CreateTenant", reuse).await;
    let after = asked(rig.addr, CREATE, login).await;
    assert!(after["created"].is_object(), "{after}");
    assert_ne!(after["created"]["familyId"], before["created"]["familyId"]);
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_gets_the_token_that_the_node_made_at_first() {
    let rig = Rig::start().await;
    for (opaque, name, another) in [
        (false, "AAAAAAAAAAAAAAAAAAAAAA==", "AQAAAAAAAAAAAAAAAAAAAA=="),
        (true, "AgAAAAAAAAAAAAAAAAAAAA==", "AwAAAAAAAAAAAAAAAAAAAA=="),
    ] {
        let family = |name: &str| {
            json!({ "subject": "alice", "client": CLIENT, "mint": true, "opaque": opaque,
                    "request": { "id": name } })
        };
        let first = asked(rig.addr, CREATE, family(name)).await["token"].clone();
        assert_eq!(asked(rig.addr, CREATE, family(name)).await["token"], first);
        let other = asked(rig.addr, CREATE, family(another)).await["token"].clone();
        assert!(other != "" && other != first, "{other}");

        let next = rotate(rig.addr, &first).await;
        assert!(next["rotated"].is_object(), "{next}");
        let again = rotate(rig.addr, &first).await;
        assert!(again["replayed"].is_object(), "{again}");
        assert_eq!(again["token"], next["token"], "all get the identical successor");
        assert_eq!(next["token"].as_str().expect("a text").starts_with("jrt_"), !opaque);
        let shown = json!({ "token": { "text": next["token"] } });
        let shown = asked(rig.addr, "/v1/TokenService/Validate", shown).await;
        assert!(shown["active"].is_object(), "{shown}");
    }
    let unknown = rotate(rig.addr, &json!("a text that nobody has ever issued")).await;
    assert_eq!(unknown["refusal"]["code"], "CODE_NOT_FOUND", "{unknown}");
    assert_eq!(unknown["token"], "");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_changes_in_part_and_may_be_shown_after_it_was_consumed() {
    let rig = Rig::start().await;
    let record = |more: Value| {
        let mut record = json!({ "kind": "code", "key": KEY });
        record.as_object_mut().expect("an object").extend(more.as_object().cloned().expect("one"));
        record
    };
    let put = record(json!({ "value": "AAAA", "lifetimeMs": "60000", "indexKeys": [KEY] }));
    asked(rig.addr, "/v1/RecordService/PutRecord", put).await;
    let change = record(json!({ "value": "AQEB" }));
    let changed = asked(rig.addr, "/v1/RecordService/UpdateRecord", change).await;
    assert_eq!(changed["version"], "2", "{changed}");
    let consume = json!({ "record": record(json!({ "keepValue": true })) });
    let won = asked(rig.addr, "/v1/RecordService/Consume", consume.clone()).await;
    assert_eq!(won["first"]["value"], "AQEB", "{won}");
    let lost = asked(rig.addr, "/v1/RecordService/Consume", consume).await;
    assert_eq!(lost["refusal"]["code"], "CODE_ALREADY", "{lost}");
    let newest = json!({ "kind": "code", "indexKey": KEY });
    let shown = asked(rig.addr, "/v1/RecordService/GetRecord", newest).await;
    assert_eq!(shown["record"]["value"], "AQEB", "{shown}");
    assert!(shown["record"]["consumedAtUnixMs"].is_string(), "{shown}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_is_read_lives_on_and_ends_when_it_is_not() {
    const IDLE: Duration = Duration::from_secs(4);
    let rig = Rig::start().await;
    let put = json!({ "kind": "client", "key": KEY, "value": "AAAA", "indexKeys": [KEY],
                      "idleMs": IDLE.as_millis().to_string() });
    asked(rig.addr, "/v1/RecordService/PutRecord", put).await;
    // Without reads, the record would expire after 1.25 times its idle lifetime.
    let until = Instant::now() + IDLE * 3 / 2;
    while Instant::now() < until {
        let read = json!({ "kind": "client", "key": KEY });
        let read = asked(rig.addr, "/v1/RecordService/GetRecord", read).await;
        assert!(read["record"].is_object(), "{read}");
        sleep(Duration::from_millis(100)).await;
    }
    // Listing a record does not extend its lifetime.
    let until = Instant::now() + IDLE * 5;
    let list = json!({ "kind": "client", "indexKey": KEY });
    while asked(rig.addr, "/v1/RecordService/FindRecords", list.clone())
        .await
        .to_string()
        .contains(KEY)
    {
        assert!(Instant::now() < until, "it outlives its idle lifetime");
        sleep(Duration::from_millis(100)).await;
    }
    rig.stop().await;
}
