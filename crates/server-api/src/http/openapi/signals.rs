//! Describes the endpoints for Shared Signals, public keys and status lists, so that generated
//! clients can call them. Their bodies are not described in detail, because the standards define
//! them.

use serde_json::{Map, Value, json};

/// The status of a response, and its content type if it has a body.
type StatusAndContentType = (u16, Option<&'static str>);

const JSON: &str = "application/json";
const OK_JSON: StatusAndContentType = (200, Some(JSON));
const CREATED: StatusAndContentType = (201, Some(JSON));
const NO_CONTENT: StatusAndContentType = (204, None);

const DISCOVERY_PATH: &str = "/.well-known/ssf-configuration";
const STREAM_PATH: &str = "/t/{tenant}/ssf/stream";
const STATUS_PATH: &str = "/t/{tenant}/ssf/status";

/// Each endpoint's path, HTTP method, operation id, description and successful response. Requests
/// have a JSON body, except for `get` and `delete`.
const ENDPOINTS: [(&str, &str, &str, &str, StatusAndContentType); 14] = [
    (DISCOVERY_PATH, "get", "transmitter", "Discovery (SSF 1.0 §7).", OK_JSON),
    (
        "/.well-known/ssf-configuration/{issuer}",
        "get",
        "transmitter_of_issuer",
        "The metadata of the transmitter, for an issuer with a path.",
        OK_JSON,
    ),
    (
        "/t/{tenant}/jwks.json",
        "get",
        "keys",
        "The public keys of the tenant's issuer.",
        (200, Some("application/jwk-set+json")),
    ),
    (
        "/t/{tenant}/status-lists/{number}",
        "get",
        "status_list",
        "A list of revoked access tokens (OAuth Token Status List).",
        (200, Some("application/statuslist+jwt")),
    ),
    (STREAM_PATH, "get", "stream", "One stream, or all of the caller's.", OK_JSON),
    (STREAM_PATH, "post", "create_stream", "Creates a stream.", CREATED),
    (STREAM_PATH, "patch", "change_stream", "Changes the fields that it names.", OK_JSON),
    (STREAM_PATH, "put", "replace_stream", "Replaces all fields.", OK_JSON),
    (STREAM_PATH, "delete", "delete_stream", "Deletes a stream.", NO_CONTENT),
    (STATUS_PATH, "get", "stream_status", "Whether the stream is enabled.", OK_JSON),
    (STATUS_PATH, "post", "set_stream_status", "Enables, pauses or disables it.", OK_JSON),
    ("/t/{tenant}/ssf/verify", "post", "verify_stream", "Sends a verification event.", NO_CONTENT),
    (
        "/t/{tenant}/ssf/poll/{stream}",
        "post",
        "poll",
        "Acknowledges events and gets others (RFC 8936).",
        OK_JSON,
    ),
    (
        "/t/{tenant}/oauth2/global-token-revocation",
        "post",
        "global_token_revocation",
        "Ends all sessions and tokens of a user (draft-parecki-oauth-global-token-revocation).",
        NO_CONTENT,
    ),
];

/// Adds every entry of [`ENDPOINTS`] to the document's paths.
pub(super) fn add_paths(paths: &mut Map<String, Value>) {
    for (path, method, id, description, (status, content_type)) in ENDPOINTS {
        let has_body = !matches!(method, "get" | "delete");
        // Splitting at braces makes every second piece a parameter name.
        let path_parameters = path.split(['{', '}']).skip(1).step_by(2);
        let mut parameters: Vec<Value> =
            path_parameters.map(|name| parameter(name, "path")).collect();
        // A Shared Signals request without a body names its stream in the query string.
        if !has_body && path.contains("/ssf/") {
            parameters.push(parameter("stream_id", "query"));
        }

        let object = json!({ "type": "object" });
        let mut success = json!({ "description": "It is done." });
        if let Some(content_type) = content_type {
            let text = json!({ "type": "string" });
            let schema = if content_type.ends_with("+jwt") { &text } else { &object };
            success["content"] = json!({ content_type: { "schema": schema } });
        }

        let mut operation = json!({
            "operationId": format!("signals_{id}"),
            "description": description,
            "parameters": parameters,
            "responses": {
                status.to_string(): success,
                "default": { "$ref": "#/components/responses/Problem" },
            },
        });
        if path.contains("/ssf/") || path.contains("/oauth2/") {
            operation["security"] = json!([{ "bearer": [] }, {}]);
        }
        if has_body {
            operation["requestBody"] =
                json!({ "required": true, "content": { JSON: { "schema": object } } });
        }

        let path_item = paths.entry(path).or_insert_with(|| json!({}));
        path_item[method] = operation;
    }
}

fn parameter(name: &str, location: &str) -> Value {
    json!({
        "name": name, "in": location, "required": location == "path",
        "schema": { "type": "string" },
    })
}
