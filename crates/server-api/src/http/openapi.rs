//! The OpenAPI 3.1 document of the HTTP interface. The API's methods are generated from the
//! protobuf descriptors, and the other endpoints are described here by hand. `/openapi.json` serves
//! the document, and `docs/openapi.json` is a copy of it.

mod schema;
mod signals;

use std::sync::LazyLock;

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use prost_reflect::MethodDescriptor;
use serde_json::{Map, Value, json};

pub use self::schema::Comments;
use self::schema::Schemas;
use super::json::DEADLINE_MS_DEFAULT;
use super::paths;

/// Serves `GET /openapi.json`. The document is built once and cached, so that unauthenticated
/// callers can't make the node rebuild it repeatedly.
pub(super) async fn serve() -> Response {
    static DOCUMENT: LazyLock<String> = LazyLock::new(document);
    ([(CONTENT_TYPE, "application/json")], DOCUMENT.as_str()).into_response()
}

/// Returns the OpenAPI document as pretty-printed JSON.
///
/// # Panics
/// Never: the build has checked the descriptors.
#[must_use]
pub fn document() -> String {
    let mut schemas = Schemas::default();
    let mut paths = fixed_paths();
    let mut tags = Map::new();
    for (path, method) in paths::methods() {
        let comments = Comments::from_file(&method.parent_file());
        let service = method.parent_service();
        tags.entry(service.name().to_owned()).or_insert_with(|| json!(comments.at(service.path())));
        paths.insert(path, json!({ "post": operation(&method, &comments, &mut schemas) }));
    }
    let tags: Vec<Value> = tags
        .into_iter()
        .map(|(name, description)| json!({ "name": name, "description": description }))
        .collect();
    schemas.insert("Problem", problem_schema());

    let document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Jeton",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A replicated store for OAuth refresh tokens and revocations",
            "description": "What holds for all operations: docs/reference/requests.md and \
                            docs/reference/http.md. 64-bit numbers are strings, bytes are base64. \
                            Refusals are data, with status 200.",
            "license": { "name": "MIT OR Apache-2.0" },
        },
        "servers": [{ "url": "http://127.0.0.1:7401", "description": "jeton dev" }],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": schemas.into_value(),
            "parameters": {
                "Deadline": deadline_parameter(),
                "IdempotencyKey": idempotency_key_parameter(),
            },
            "responses": { "Problem": {
                "description": "It failed: see reason, and docs/reference/requests.md.",
                "content": {
                    "application/problem+json": { "schema": schema_reference("Problem") }
                },
            } },
            "securitySchemes": {
                "client_secret_basic": { "type": "http", "scheme": "basic" },
                "bearer": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "An API key: see docs/reference/callers.md.",
                },
            },
        },
    });

    let text = serde_json::to_string_pretty(&document).expect("a JSON value can be serialized");
    text + "\n"
}

fn schema_reference(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

/// Describes one API method as an OpenAPI operation, and adds its messages to `schemas`.
fn operation(method: &MethodDescriptor, comments: &Comments, schemas: &mut Schemas) -> Value {
    let service = method.parent_service();
    let mut parameters = vec![json!({ "$ref": "#/components/parameters/Deadline" })];
    // The field `request` holds the request id, which can be derived from `Idempotency-Key`
    // instead.
    if method.input().get_field_by_name("request").is_some() {
        parameters.push(json!({ "$ref": "#/components/parameters/IdempotencyKey" }));
    }

    let request = schemas.message(&method.input());
    let response = schemas.message(&method.output());
    json!({
        "operationId": format!("{}_{}", service.name(), method.name()),
        "tags": [service.name()],
        "description": comments.at(method.path()),
        // In OpenAPI, the empty alternative makes the API key optional.
        "security": [{ "bearer": [] }, {}],
        "parameters": parameters,
        "requestBody": {
            "required": true,
            "content": { "application/json": { "schema": request } },
        },
        "responses": {
            "200": {
                "description": "The response, which may be a refusal.",
                "content": { "application/json": { "schema": response } },
            },
            "default": { "$ref": "#/components/responses/Problem" },
        },
    })
}

fn idempotency_key_parameter() -> Value {
    json!({
        "name": "Idempotency-Key",
        "in": "header",
        "description": "Calls with the same one are one request, for 20 minutes. Without it, and \
                        without a request.id, each call is a request of its own.",
        "schema": { "type": "string", "minLength": 1, "maxLength": 255 },
    })
}

fn deadline_parameter() -> Value {
    json!({
        "name": "Jeton-Deadline-Ms",
        "in": "header",
        "description": "How long the caller waits, in milliseconds.",
        "schema": {
            "type": "integer",
            "minimum": 1,
            "maximum": jeton_wire::decode::DEADLINE_MS_MAX,
            "default": DEADLINE_MS_DEFAULT,
        },
    })
}

/// The schema of problem details (RFC 9457).
fn problem_schema() -> Value {
    json!({
        "type": "object",
        "description": "Problem details (RFC 9457).",
        "required": ["type", "title", "status", "detail", "reason", "notExecuted"],
        "properties": {
            "type": { "type": "string" },
            "title": { "type": "string" },
            "status": { "type": "integer" },
            "detail": { "type": "string", "description": "What was wrong and what to do." },
            "reason": { "type": "string", "description": "For programs; stable." },
            "notExecuted": {
                "type": "boolean",
                "description": "Whether nothing was executed: a retry with a new id is safe.",
            },
            "retryAfterMs": { "type": "integer" },
            "violations": { "type": "array", "items": {
                "type": "object",
                "properties": {
                    "field": { "type": "string" },
                    "description": { "type": "string" },
                },
            } },
            "metadata": { "type": "object", "additionalProperties": { "type": "string" } },
        },
    })
}

/// Describes the endpoints that are not generated from the protobuf descriptors.
fn fixed_paths() -> Map<String, Value> {
    let text = |description: &str| {
        let content = json!({ "text/plain": { "schema": { "type": "string" } } });
        json!({ "description": description, "content": content })
    };
    let describe_get_endpoint = |id: &str, description: &str, responses: Value| {
        let operation =
            json!({ "operationId": id, "description": description, "responses": responses });
        json!({ "get": operation })
    };

    let liveness_responses = json!({ "200": text("It answers.") });
    let readiness_responses =
        json!({ "200": text("It serves."), "503": text("It doesn't serve, and why.") });
    let metrics_responses = json!({ "200": text("The page.") });
    let document_response = json!({ "200": {
        "description": "This document.",
        "content": { "application/json": { "schema": { "type": "object" } } },
    } });
    let endpoints = [
        (
            "/livez",
            describe_get_endpoint(
                "livez",
                "Whether this process answers; needs no quorum.",
                liveness_responses,
            ),
        ),
        (
            "/readyz",
            describe_get_endpoint(
                "readyz",
                "Whether this node serves, with a quorum behind it.",
                readiness_responses,
            ),
        ),
        (
            "/metrics",
            describe_get_endpoint("metrics", "Metrics, for Prometheus.", metrics_responses),
        ),
        ("/openapi.json", describe_get_endpoint("openapi", "This document.", document_response)),
        (super::server_sent_events::PATH, watch_path()),
    ];
    let endpoints = endpoints.into_iter().map(|(path, item)| (path.to_owned(), item));
    let mut paths: Map<_, _> = endpoints.collect();

    add_oauth_paths(&mut paths);
    signals::add_paths(&mut paths);
    paths
}

/// Describes each OAuth endpoint twice: with and without a tenant in its path.
fn add_oauth_paths(paths: &mut Map<String, Value>) {
    let tenant = json!({
        "name": "tenant", "in": "path", "required": true, "schema": { "type": "string" },
    });
    let deadline = json!({ "$ref": "#/components/parameters/Deadline" });
    let revocation_response = json!({ "description": "Revoked, or never known." });
    for (name, description, success) in [
        ("revoke", "Token revocation, RFC 7009.", revocation_response),
        ("introspect", "Token introspection, RFC 7662.", introspection_response()),
    ] {
        let without_tenant = oauth_path(name, description, &success, json!([deadline]));
        paths.insert(format!("/oauth2/{name}"), without_tenant);
        let id = format!("{name}_in_tenant");
        let in_tenant = oauth_path(&id, description, &success, json!([tenant, deadline]));
        paths.insert(format!("/t/{{tenant}}/oauth2/{name}"), in_tenant);
    }
}

/// Describes the watch endpoint, which streams server-sent events.
fn watch_path() -> Value {
    let describe_parameter = |name: &str, location: &str, schema: Value, description: &str| {
        let required = name == "tenant";
        json!({
            "name": name, "in": location, "required": required, "schema": schema,
            "description": description,
        })
    };

    let text = json!({ "type": "string" });
    let parameters = [
        describe_parameter("tenant", "query", text.clone(), "Whose revocations."),
        describe_parameter(
            "snapshot",
            "query",
            json!({ "type": "boolean", "default": false }),
            "Begin with all revocations in force, unless the stream resumes after an event.",
        ),
        describe_parameter(
            "from",
            "query",
            text.clone(),
            "The id of the last event that was received.",
        ),
        describe_parameter(
            "Last-Event-ID",
            "header",
            text,
            "The position to resume from, as browsers send it. Overrides `from`.",
        ),
    ];

    json!({ "get": {
        "operationId": "watch",
        "description": "Revocations as they happen, as server-sent events: docs/reference/http.md.",
        "parameters": parameters,
        "responses": {
            "200": {
                "description": "Events: started, snapshot, revocation, complete, fresh, compacted, \
                                end.",
                "content": { "text/event-stream": { "schema": { "type": "string" } } },
            },
            "default": { "$ref": "#/components/responses/Problem" },
        },
    } })
}

/// Describes the response of token introspection (RFC 7662 §2.2).
fn introspection_response() -> Value {
    let response_schema = json!({
        "type": "object",
        "required": ["active"],
        "properties": {
            "active": { "type": "boolean" },
            "client_id": { "type": "string" },
            "sub": { "type": "string" },
            "exp": { "type": "integer", "description": "Seconds since 1970." },
            "iat": { "type": "integer", "description": "Seconds since 1970." },
            "token_type": { "type": "string" },
            "cnf": { "type": "object", "additionalProperties": { "type": "string" } },
            "jeton_tenant": { "type": "string" },
            "jeton_family": { "type": "string" },
            "jeton_generation": { "type": "string" },
            "jeton_family_exp": { "type": "integer", "description": "Seconds since 1970." },
            "jeton_position": { "type": "string" },
            "jeton_device": { "type": "string" },
        },
    });
    json!({
        "description": "Whether the token is active and, if so, its data.",
        "content": { "application/json": { "schema": response_schema } },
    })
}

fn oauth_path(id: &str, description: &str, success: &Value, parameters: Value) -> Value {
    let form = json!({
        "type": "object",
        "required": ["token"],
        "properties": {
            "token": { "type": "string" },
            "token_type_hint": { "type": "string" },
            "client_id": { "type": "string" },
            "client_secret": { "type": "string" },
            "client_assertion_type": { "type": "string" },
            "client_assertion": { "type": "string" },
        },
    });

    let error = json!({
        "description": "An error as in RFC 6749 section 5.2.",
        "content": { "application/json": { "schema": {
            "type": "object",
            "required": ["error"],
            "properties": {
                "error": { "type": "string" },
                "error_description": { "type": "string" },
            },
        } } },
    });

    json!({ "post": {
        "operationId": format!("oauth2_{id}"),
        "description": description,
        "security": [{ "client_secret_basic": [] }, {}],
        "parameters": parameters,
        "requestBody": {
            "required": true,
            "content": { "application/x-www-form-urlencoded": { "schema": form } },
        },
        "responses": { "200": success, "default": error },
    } })
}
