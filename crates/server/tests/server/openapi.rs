//! Tests that the OpenAPI document is up to date and matches the server.

use serde_json::Value;

use crate::test_server::TestServer;
use crate::web::{get, request};

const COMMITTED_DOCUMENT: &str = include_str!("../../../../docs/openapi.json");

#[test]
fn committed_openapi_document_is_up_to_date() {
    assert!(
        COMMITTED_DOCUMENT == jeton_server::openapi(),
        "run: cargo run --example reference -- openapi > docs/openapi.json"
    );
}

#[test]
fn openapi_document_has_no_broken_references_or_missing_descriptions() {
    fn visit(value: &Value, document: &Value, count: &mut usize) {
        if let Some(target) = value.get("$ref").and_then(Value::as_str) {
            let pointer = target.strip_prefix('#').expect("within the document");
            assert!(document.pointer(pointer).is_some(), "{target} can't be resolved");
            *count += 1;
        }
        match value {
            Value::Object(members) => members.values().for_each(|v| visit(v, document, count)),
            Value::Array(items) => items.iter().for_each(|v| visit(v, document, count)),
            _ => {}
        }
    }

    let document: Value = serde_json::from_str(COMMITTED_DOCUMENT).expect("JSON");
    let mut reference_count = 0;
    visit(&document, &document, &mut reference_count);
    assert!(reference_count > 50, "only {reference_count} references");

    for (path, operations) in document["paths"].as_object().expect("paths") {
        for operation in operations.as_object().expect("operations").values() {
            let description = operation["description"].as_str().unwrap_or_default();
            assert!(description.ends_with('.'), "{path}: {description:?}");
        }
    }

    for (name, schema) in document["components"]["schemas"].as_object().expect("schemas") {
        let description = schema["description"].as_str().unwrap_or_default();
        assert!(!description.is_empty(), "{name} is not described");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_documented_path_is_served() {
    let server = TestServer::start().await;
    let document_response = get(server.addr, "/openapi.json").await;
    assert_eq!(
        (document_response.status, document_response.body.as_str()),
        (200, COMMITTED_DOCUMENT)
    );

    let document: Value = serde_json::from_str(COMMITTED_DOCUMENT).expect("JSON");
    for (path, operations) in document["paths"].as_object().expect("paths") {
        let path = path.replace("{tenant}", "acme");
        for (method, operation) in operations.as_object().expect("operations") {
            let content = operation["requestBody"]["content"].as_object();
            let content = content.and_then(|content| content.keys().next());
            let mut headers = vec![("Jeton-Deadline-Ms", "500")];
            headers.extend(content.map(|content| ("Content-Type", content.as_str())));
            let body: &[u8] = if path.contains("oauth2") { b"" } else { b"{}" };
            let method = method.to_ascii_uppercase();
            let response = request(server.addr, &method, &path, &headers, body).await;

            let is_served = match response.status {
                200 => true,
                400 => response.json()["reason"] == "INVALID_REQUEST",
                401 => ["invalid_client", "UNAUTHENTICATED"]
                    .iter()
                    .any(|code| response.body.contains(code)),
                // Some operations can't succeed on a single node. Accept their errors, except for
                // the error for an unknown path.
                404 | 409 | 503 => !response.body.contains("/openapi.json lists all paths"),
                _ => false,
            };
            assert!(is_served, "{method} {path}: {response:?}");
        }
    }
    server.stop().await;
}
