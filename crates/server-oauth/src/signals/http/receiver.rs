//! Authorizes and reads the HTTP requests of Shared Signals receivers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ORIGIN};
use axum::response::{IntoResponse, Response};
use jeton_core::ids::{StreamId, TenantId, UnixMs};
use jeton_core::issuer::{self, Issuer};
use jeton_core::stream::{self, Delivery, StoredStream, Stream};
use jeton_server_api::http::body::{self, BodyError};
use jeton_server_api::http::form::Form;
use jeton_server_api::http::json;
use jeton_server_api::http::problem::ProblemDetails;
use jeton_server_base::access;
use jeton_server_base::admission::{LimitPolicy, Permit};
use jeton_server_base::calls::failures::not_found_failure;
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_wire::{Violation, check};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::Instant;

use crate::signals::Transmitter;
use crate::signals::receiver_auth::ReceiverCredentials;

/// Maximum size of a request body, in bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;

/// Timeout of a long poll whose caller sends no deadline. It is below 30 s, after which many
/// proxies abort a request.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(25);

pub(super) type HttpResult = Result<Response, ProblemDetails>;

/// An authorized request from a receiver, with everything that its handler needs.
pub(super) struct ReceiverRequest {
    pub(super) transmitter: Arc<Transmitter>,
    pub(super) credentials: ReceiverCredentials,
    pub(super) permit: Permit,
    /// The cluster's time when the request was read.
    pub(super) now: UnixMs,
    pub(super) tenant: TenantId,
    /// The name under which the receiver owns streams. It is empty if access control is off.
    pub(super) name: Arc<str>,
    pub(super) issuer: Issuer,
    pub(super) deadline: Instant,
    /// The deadline of a long poll.
    pub(super) poll_deadline: Instant,
    /// The path parameters.
    pub(super) path: HashMap<String, String>,
    pub(super) query: Form,
    pub(super) body: Vec<u8>,
}

impl ReceiverRequest {
    /// Checks the caller's permission and reads its request.
    pub(super) async fn from_request(
        transmitter: Arc<Transmitter>,
        path: HashMap<String, String>,
        request: Request,
    ) -> Result<Self, ProblemDetails> {
        let (parts, body) = request.into_parts();
        let received_at = Instant::now();
        let timeout = json::request_timeout(&parts.headers)?;
        let deadline = received_at + timeout;
        let has_deadline = parts.headers.contains_key(json::DEADLINE_HEADER);
        let tenant = check::tenant(path.get("tenant").map_or("", String::as_str))?;

        let services = &transmitter.services;
        let caller = access::caller(&parts.extensions);
        // Polling and requesting a verification event use POST, but don't change a stream's
        // configuration.
        let uri_path = parts.uri.path();
        let is_read_only = uri_path.contains("/ssf/poll/") || uri_path.ends_with("/ssf/verify");
        let changes_streams = parts.method != Method::GET && !is_read_only;
        let credentials = ReceiverCredentials { caller, headers: parts.headers, changes_streams };
        let mut identity = credentials.identify(&transmitter, &tenant, deadline).await?;
        credentials.admit(services, &identity, &tenant, LimitPolicy::Always, deadline).await?;

        let body =
            body::read(body, BODY_BYTES_MAX, deadline).await.map_err(|error| match error {
                BodyError::TooLarge => ProblemDetails::too_large(BODY_BYTES_MAX),
                BodyError::Incomplete => {
                    Violation::new("body", "was cut off, or took too long").into()
                }
            })?;

        // Require the JSON content type from browsers, to prevent CSRF. Any web page can make a
        // browser send a POST with the user's client certificate, but not with the type
        // `application/json`.
        let is_from_browser = credentials.headers.contains_key(ORIGIN)
            && (parts.method == Method::POST || !body.is_empty());
        let requires_json_type = credentials.headers.contains_key(CONTENT_TYPE) || is_from_browser;
        if requires_json_type && !body::has_content_type(&credentials.headers, "application/json") {
            return Err(ProblemDetails::unsupported_media_type("application/json"));
        }

        // Authorize the caller again, because it may have lost its access while the body was being
        // received. This time the request doesn't count towards rate limits.
        if identity.caller.oauth_client().is_none() {
            identity = credentials.identify(&transmitter, &tenant, deadline).await?;
        }
        let permit =
            credentials.admit(services, &identity, &tenant, LimitPolicy::Never, deadline).await?;
        let name = identity.owner(services)?;

        let query = Form::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let query = query.map_err(|_| Violation::new("query", "is malformed"))?;

        let now = catch_up(&services.node, deadline).await?;
        let stored_issuer = read_state(&services.node, |rows, _| issuer::load(rows, &tenant))?;
        let issuer = stored_issuer.ok_or_else(|| not_found("this tenant has no issuer"))?.issuer;

        let body = body.to_vec();
        let poll_deadline = if has_deadline { deadline } else { received_at + LONG_POLL_TIMEOUT };
        Ok(Self {
            transmitter,
            credentials,
            permit,
            now,
            tenant,
            name,
            issuer,
            deadline,
            poll_deadline,
            path,
            query,
            body,
        })
    }

    /// Returns the caller's stream with this id. Other owners' streams count as not found.
    pub(super) fn find_stream(
        &self,
        id: Option<&str>,
    ) -> Result<(StreamId, StoredStream), ProblemDetails> {
        let id = id.ok_or_else(|| Violation::new("stream_id", "is missing"))?;
        let no_such_stream = || not_found("you have no such stream here");
        let id = StreamId::new(id).map_err(|_| no_such_stream())?;
        let node = &self.transmitter.services.node;
        let stored_stream = read_state(node, |rows, _| stream::load(rows, &self.tenant, &id))?;
        match stored_stream {
            Some((stored, _)) if self.owns(&stored.stream) => Ok((id, stored)),
            _ => Err(no_such_stream()),
        }
    }

    /// Returns whether the receiver may use this stream. Back-channel logout streams are never
    /// accessible through these endpoints.
    pub(super) fn owns(&self, stream: &Stream) -> bool {
        // The name is empty if access control is off. Every caller then counts as the owner.
        let is_owner = self.name.is_empty() || stream.owner == self.name;
        is_owner && !matches!(stream.delivery, Delivery::Logout { .. })
    }
}

pub(super) fn not_found(message: &str) -> ProblemDetails {
    not_found_failure(message).into()
}

/// Parses a JSON request body, treating an empty body as `{}`. An error names the invalid field.
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, ProblemDetails> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let syntax_error = |error: serde_json::Error| {
        let line = error.line();
        let column = error.column();
        Violation::new("body", format!("is not a JSON object, at line {line}, column {column}"))
    };

    let fields: Map<String, Value> = serde_json::from_slice(body).map_err(syntax_error)?;
    let error = match serde_json::from_value(Value::Object(fields.clone())) {
        Ok(request) => return Ok(request),
        Err(error) => error,
    };

    // Take only field and type names from serde's messages, because they may quote submitted
    // values.
    for (name, value) in &fields {
        if let Some(violation) = find_type_error::<T>(name, value) {
            return Err(violation.into());
        }
    }

    // No field has a wrong type, so the message has the form "missing field `name`".
    let message = error.to_string();
    let missing_field = message.split('`').nth(1).unwrap_or("body");
    Err(Violation::new(missing_field, "is missing").into())
}

/// Parses one field of a `T` alone, and returns an error if its value has the wrong type.
fn find_type_error<T: DeserializeOwned>(name: &str, value: &Value) -> Option<Violation> {
    let single_field = Map::from_iter([(name.to_owned(), value.clone())]);
    let message = serde_json::from_value::<T>(Value::Object(single_field)).err()?.to_string();
    let (_, expected) = message.rsplit_once("expected ")?;
    let expected = if expected.starts_with("struct") { "an object" } else { expected };
    Some(Violation::new(name, format!("is not {expected}")))
}

pub(super) fn json_response(value: &Value) -> Response {
    let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
    (headers, value.to_string()).into_response()
}
