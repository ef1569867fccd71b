//! The paths of Shared Signals, public keys and status lists, for generated clients. Receivers know
//! their content from the standards.

use serde_json::{Map, Value, json};

/// Path, method, name, description, whether it has a JSON body, and the type and status of the
/// answer.
type Path = (&'static str, &'static str, &'static str, &'static str, bool, &'static str, u16);

const JSON: &str = "application/json";
const NONE: &str = "";
const PATHS: [Path; 14] = [
    (
        "/.well-known/ssf-configuration",
        "get",
        "transmitter",
        "Discovery (SSF 1.0 §7).",
        false,
        JSON,
        200,
    ),
    (
        "/.well-known/ssf-configuration/{issuer}",
        "get",
        "transmitter_of_issuer",
        "The same for an issuer with a path.",
        false,
        JSON,
        200,
    ),
    (
        "/t/{tenant}/jwks.json",
        "get",
        "keys",
        "The public keys of the tenant's issuer.",
        false,
        "application/jwk-set+json",
        200,
    ),
    (
        "/t/{tenant}/status-lists/{number}",
        "get",
        "status_list",
        "A list of revoked access tokens (OAuth Token Status List).",
        false,
        "application/statuslist+jwt",
        200,
    ),
    (
        "/t/{tenant}/ssf/stream",
        "get",
        "stream",
        "One stream, or all of the caller's.",
        false,
        JSON,
        200,
    ),
    ("/t/{tenant}/ssf/stream", "post", "create_stream", "Creates a stream.", true, JSON, 201),
    (
        "/t/{tenant}/ssf/stream",
        "patch",
        "change_stream",
        "Changes the fields that it names.",
        true,
        JSON,
        200,
    ),
    ("/t/{tenant}/ssf/stream", "put", "replace_stream", "Replaces all fields.", true, JSON, 200),
    ("/t/{tenant}/ssf/stream", "delete", "delete_stream", "Deletes a stream.", false, NONE, 204),
    (
        "/t/{tenant}/ssf/status",
        "get",
        "stream_status",
        "Whether the stream is enabled.",
        false,
        JSON,
        200,
    ),
    (
        "/t/{tenant}/ssf/status",
        "post",
        "set_stream_status",
        "Enables, pauses or disables it.",
        true,
        JSON,
        200,
    ),
    (
        "/t/{tenant}/ssf/verify",
        "post",
        "verify_stream",
        "Sends a verification event.",
        true,
        NONE,
        204,
    ),
    (
        "/t/{tenant}/ssf/poll/{stream}",
        "post",
        "poll",
        "Acknowledges events and gets others (RFC 8936).",
        true,
        JSON,
        200,
    ),
    (
        "/t/{tenant}/oauth2/global-token-revocation",
        "post",
        "global_token_revocation",
        "Ends all sessions and tokens of a user (draft-parecki-oauth-global-token-revocation).",
        true,
        NONE,
        204,
    ),
];

/// Adds all of them.
pub(super) fn add(paths: &mut Map<String, Value>) {
    for (path, method, id, words, has_body, answer, status) in PATHS {
        let within = path.split(['{', '}']).skip(1).step_by(2);
        let mut parameters: Vec<Value> = within.map(|name| parameter(name, "path")).collect();
        if matches!(method, "get" | "delete") && path.contains("/ssf/") {
            parameters.push(parameter("stream_id", "query"));
        }
        let object = json!({ "type": "object" });
        let mut done = json!({ "description": "It is done." });
        if !answer.is_empty() {
            let text = json!({ "type": "string" });
            let schema = if answer.ends_with("+jwt") { &text } else { &object };
            done["content"] = json!({ answer: { "schema": schema } });
        }
        let mut operation = json!({
            "operationId": format!("signals_{id}"),
            "description": words,
            "parameters": parameters,
            "responses": {
                status.to_string(): done,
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
        let place = paths.entry(path).or_insert_with(|| json!({}));
        place[method] = operation;
    }
}

fn parameter(name: &str, place: &str) -> Value {
    json!({
        "name": name, "in": place, "required": place == "path", "schema": { "type": "string" },
    })
}
