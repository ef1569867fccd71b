//! Tests the console's browse API and tenant deletion.

use serde_json::{Value, json};

use crate::redis::Redis;
use crate::test_server::{TENANT, TestServer};
use crate::web::call;

async fn call_ok(server: &TestServer, path: &str, mut request: Value) -> Value {
    request["tenant"] = TENANT.into();
    let response = call(server.addr, path, &request).await;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}

async fn browse(server: &TestServer, method: &str, request: Value) -> Value {
    call_ok(server, &format!("/admin/v1/BrowseService/{method}"), request).await
}

async fn log_in(server: &TestServer, subject: &str, client: &str) -> Value {
    let login = json!({ "subject": subject, "client": client, "mint": true, "graceMs": "0" });
    call_ok(server, "/v1/TokenService/CreateFamily", login).await["token"].take()
}

/// Returns the string `field` of each item in a JSON array.
fn field_values(list: &Value, field: &str) -> Vec<String> {
    let items = list.as_array().expect("a list").iter();
    items.map(|item| item[field].as_str().expect("a text").to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_are_listed_newest_first_and_subjects_are_found_by_prefix() {
    let server = TestServer::start().await;
    let similar_names = ["ma", "mari", "maria@example.com", "Marie", "mars", "lmaria", "märi"];
    let mut names: Vec<_> =
        (0..60).map(|nth| format!("user-{nth}")).chain(similar_names.map(Into::into)).collect();
    for (name, client) in names.iter().zip(["web", "tv", "mobile"].iter().cycle()) {
        log_in(&server, name, client).await;
    }

    // Read all pages of the listing.
    let mut listed_logins = Vec::new();
    let mut page_token = json!("");
    while listed_logins.is_empty() || page_token != "" {
        let request = json!({ "kind": "LOGIN_KIND_FAMILY", "pageToken": page_token });
        let mut page = browse(&server, "ListLogins", request).await;
        listed_logins.extend(field_values(&page["items"], "subject"));
        page_token = page["nextPageToken"].take();
    }
    names.reverse();
    assert_eq!(listed_logins, names);

    // The search ignores case, and also finds a subject that has only a session.
    call_ok(
        &server,
        "/v1/SessionService/CreateSession",
        json!({ "subject": "marion", "session": "s" }),
    )
    .await;
    let search_response = browse(&server, "FindSubjects", json!({ "prefix": "MARI" })).await;
    assert_eq!(
        search_response["subjects"],
        json!(["mari", "Marie", "marion", "maria@example.com"])
    );
    assert_eq!(browse(&server, "FindSubjects", json!({ "prefix": "user" })).await["more"], true);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_theft_event_shows_its_subject_until_that_subject_is_erased() {
    let server = TestServer::start().await;
    let token = log_in(&server, "alice", "app").await;

    // There is no grace, so presenting the token a second time counts as theft.
    for ip in ["198.51.100.1", "203.0.113.7"] {
        let request =
            json!({ "client": "app", "token": { "text": token }, "origin": { "ip": ip } });
        call_ok(&server, "/v1/TokenService/Rotate", request).await;
    }

    // The events survive a restart.
    let server = TestServer::start_in(server.stop().await).await;
    let theft_filter = json!({ "kind": "EVENT_KIND_THEFT" });
    let alice = json!({ "subject": "alice" });
    let theft_events = browse(&server, "ListEvents", theft_filter.clone()).await;
    assert_eq!(field_values(&theft_events["events"], "subject"), ["alice"]);
    let timeline = browse(&server, "GetTimeline", alice.clone()).await;
    let kinds = ["EVENT_KIND_SIGN_IN", "EVENT_KIND_REFRESH", "EVENT_KIND_THEFT"];
    assert_eq!(field_values(&timeline["events"], "kind"), kinds);
    assert_eq!(field_values(&timeline["events"], "ip"), ["", "198.51.100.1", "203.0.113.7"]);

    // After the erasure, the theft is still listed, but without its subject.
    assert_eq!(
        call_ok(&server, "/v1/SubjectService/EraseSubject", alice.clone()).await["nextPageToken"],
        ""
    );
    assert_eq!(
        field_values(&browse(&server, "ListEvents", theft_filter).await["events"], "subject"),
        [""]
    );
    assert_eq!(browse(&server, "GetTimeline", alice).await["events"], json!([]));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_show_revocation_causes_and_no_duplicate_events() {
    let server = TestServer::start().await;
    for name in ["ann", "ben", "eve"] {
        log_in(&server, name, "web").await;
    }
    call_ok(&server, "/v1/RevocationService/Suspend", json!({ "what": { "subject": "ben" } }))
        .await;
    for criteria in [json!({ "subject": "eve", "reason": "left" }), json!({ "ip": "10.0.0.0/8" })] {
        call_ok(&server, "/v1/RevocationService/RevokeWhere", criteria).await;
    }

    let logins = browse(&server, "ListLogins", json!({ "kind": "LOGIN_KIND_FAMILY" })).await;
    let states = ["LOGIN_STATE_REVOKED", "LOGIN_STATE_SUSPENDED", "LOGIN_STATE_ACTIVE"];
    assert_eq!(field_values(&logins["items"], "state"), states);
    assert_eq!(logins["items"][0]["cause"], "The user was logged out everywhere");

    let revocations =
        browse(&server, "ListEvents", json!({ "kind": "EVENT_KIND_REVOCATION" })).await;
    assert_eq!(field_values(&revocations["events"], "ip"), ["10.0.0.0/8", ""]);
    assert_eq!(field_values(&revocations["events"], "reason"), ["", "left"]);
    let suspensions =
        browse(&server, "ListEvents", json!({ "kind": "EVENT_KIND_SUSPENSION" })).await;
    assert_eq!(field_values(&suspensions["events"], "subject"), ["ben"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_deleted_tenant_do_not_fall_back_to_another_tenant() {
    let server = TestServer::start().await;
    let create = async |name| {
        call(server.addr, "/admin/v1/TenantService/CreateTenant", &json!({ "tenant": name }))
            .await
            .status
    };
    assert_eq!(create("default").await, 200);
    let token = log_in(&server, "alice", "web").await;

    // Deleting a tenant must be confirmed with `forever`.
    let delete_path = "/admin/v1/TenantService/DeleteTenant";
    assert_eq!(call(server.addr, delete_path, &json!({ "tenant": TENANT })).await.status, 400);
    call_ok(&server, delete_path, json!({ "forever": true })).await;

    let request = json!({ "client": "web", "token": { "text": token } });
    let rotate_response = call_ok(&server, "/v1/TokenService/Rotate", request).await;
    assert_eq!(rotate_response["refusal"]["code"], "CODE_TENANT_UNKNOWN");

    let mut redis = Redis::connect(&server).await;
    redis.execute(&["AUTH", TENANT, "any"]).await;
    assert!(redis.execute(&["SET", "a", "1"]).await.contains("there is no tenant acme"));

    // The name of a deleted tenant can't be reused.
    assert_eq!(create(TENANT).await, 400);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_record_is_listed_and_its_theft_event_shows_the_user_until_erased() {
    let server = TestServer::start().await;
    let key = "AQEBAQEBAQEBAQEBAQEBAQ==";
    let alice = json!({ "subject": "alice" });
    let mut put = json!({ "kind": "web", "key": key, "lifetimeMs": "600000", "roots": alice });
    put["login"] = json!({ "ip": "198.51.100.1" });
    call_ok(&server, "/v1/RecordService/PutRecord", put).await;

    let records = json!({ "kind": "LOGIN_KIND_RECORD", "subject": "alice" });
    let logins = browse(&server, "ListLogins", records).await;
    assert_eq!(field_values(&logins["items"], "ip"), ["198.51.100.1"]);

    let theft = json!({ "kind": "web", "key": key, "reusedFrom": { "ip": "203.0.113.7" } });
    call_ok(&server, "/v1/RecordService/DeleteRecord", theft).await;
    let timeline = browse(&server, "GetTimeline", alice.clone()).await;
    assert_eq!(field_values(&timeline["events"], "ip"), ["198.51.100.1", "203.0.113.7"]);

    let victims = async || {
        let thefts = browse(&server, "ListEvents", json!({ "kind": "EVENT_KIND_THEFT" })).await;
        field_values(&thefts["events"], "subject")
    };
    assert_eq!(victims().await, ["alice"]);
    call_ok(&server, "/v1/SubjectService/EraseSubject", alice).await;
    assert_eq!(victims().await, [""]);
    server.stop().await;
}
