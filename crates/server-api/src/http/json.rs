//! The API as JSON: `POST` a request in proto3's JSON form, and get the response in the same form.
//!
//! A request is first converted to protobuf. An operation, such as `Rotate`, or a batch of
//! operations then goes to the dispatcher. Any other request goes to its gRPC service, in-process.
//! The protobuf response is converted back to JSON.
//!
//! Checks, refusals and metrics are the same as for gRPC calls, and new services work without any
//! change here. A refusal by the state machine is a normal response with status 200. Failures are
//! returned as problem details (RFC 9457), which use the JSON names of fields.
//!
//! The content type must be `application/json`, which prevents cross-site request forgery. Browsers
//! send that type to another origin only after a CORS preflight request, which this server never
//! approves.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use jeton_server_base::access::{self, Caller};
use jeton_server_base::calls::deadline;
use jeton_server_base::calls::failures::not_executed_failure;
use jeton_server_base::operations::dispatcher::Dispatcher;
use jeton_server_base::operations::unary;
use jeton_wire::decode::DEADLINE_MS_MAX;
use jeton_wire::failure::reason;
use jeton_wire::operation::{self, OperationKind};
use jeton_wire::pb::v1::operation_result::Response as OperationResponse;
use jeton_wire::{Failure, pipeline, reply};
use prost_reflect::MethodDescriptor;
use tokio::time::Instant;
use tonic::Code;
use tonic::codegen::http::Extensions;
use tonic::codegen::http::uri::PathAndQuery;
use zeroize::Zeroizing;

use super::body::{self, BodyError, BodyReader};
use super::problem::ProblemDetails;
use super::transcode::{self, EncodedMessage, MalformedMessage, MessageSchema, as_json_names};
use super::{batch, empty_criteria, request_id};
use crate::grpc::in_process::LocalService;
use crate::request_memory::{MemoryReservation, RequestMemory, SMALL_REQUEST_BYTES};
use jeton_core::ids::millis;

/// The header that carries the request timeout in milliseconds.
pub const DEADLINE_HEADER: &str = "jeton-deadline-ms";
/// The timeout of a request without [`DEADLINE_HEADER`].
pub const DEADLINE_MS_DEFAULT: u64 = 5_000;

/// The arrival time of a request that was queued. Its timeout counts from this instant.
#[derive(Clone, Copy)]
pub struct ReceivedAt(pub Instant);

/// The handler that serves one API method as JSON.
#[derive(Clone)]
pub(crate) struct JsonMethodHandler {
    api: Arc<JsonApi>,
    /// The method's gRPC path.
    path: PathAndQuery,
    request_schema: &'static MessageSchema,
    response_schema: &'static MessageSchema,
    route: Route,
}

/// How a method is dispatched.
#[derive(Clone, Copy)]
enum Route {
    /// A single operation, such as `Rotate`, which goes to the dispatcher.
    Operation(OperationKind),
    /// The pipeline method, whose operations go to the dispatcher together.
    Batch,
    /// Any other method, which goes to its gRPC service.
    Service,
}

impl JsonMethodHandler {
    /// Creates the handler for `method`.
    ///
    /// # Panics
    /// If the API has no such method.
    pub(crate) fn new(method: &MethodDescriptor, api: &Arc<JsonApi>) -> Self {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let request_schema = transcode::schema(method.input().full_name());
        let route = match OperationKind::from_path(&path) {
            Some(kind) => Route::Operation(kind),
            None if method.full_name() == batch::PIPELINE_METHOD => Route::Batch,
            None => Route::Service,
        };
        Self {
            api: Arc::clone(api),
            path: path.parse().expect("protobuf names are valid in a URI path"),
            request_schema,
            response_schema: transcode::schema(method.output().full_name()),
            route,
        }
    }

    /// Handles a JSON request.
    pub(crate) async fn handle(self, request: Request) -> Response {
        let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
        self.try_handle(request).await.map(|json| (headers, json)).into_response()
    }

    async fn try_handle(&self, request: Request) -> Result<Vec<u8>, ProblemDetails> {
        let (parts, body) = request.into_parts();
        let queued_at = parts.extensions.get::<ReceivedAt>().map(|ReceivedAt(since)| *since);
        let received_at = queued_at.unwrap_or_else(Instant::now);
        if !body::has_content_type(&parts.headers, "application/json") {
            return Err(ProblemDetails::unsupported_media_type("application/json"));
        }

        let deadline = received_at + request_timeout(&parts.headers)?;
        let caller = access::caller(&parts.extensions);
        let (bytes, _reservation) = self.read_body(body, &caller, deadline).await?;
        let parsed = from_json(self.request_schema, &bytes)?;
        let has_proto_names = parsed.has_proto_names;

        let call = JsonRequestContext {
            headers: &parts.headers,
            json: &bytes,
            caller,
            received_at,
            deadline,
        };
        let result = match self.route {
            Route::Operation(kind) => self.call_operation(kind, parsed, call).await,
            Route::Batch => self.call_batch(parsed, call).await,
            Route::Service => self.call_service(parsed, call).await,
        };

        // Name fields in errors the way the caller did: by their .proto names or their JSON names.
        result.map_err(|failure| {
            if has_proto_names { failure.into() } else { failure_in_json_names(failure).into() }
        })
    }

    /// Reads a body. For a large body, also returns a memory reservation that is released on drop.
    async fn read_body(
        &self,
        body: Body,
        caller: &Arc<Caller>,
        deadline: Instant,
    ) -> Result<(Zeroizing<Vec<u8>>, Option<MemoryReservation>), ProblemDetails> {
        let JsonApi { json_bytes_max: max, memory_budget, dispatcher, .. } = &*self.api;
        let to_problem = |error| match error {
            BodyError::TooLarge => ProblemDetails::too_large(*max),
            BodyError::Incomplete => incomplete_body().into(),
        };

        // A small body needs no memory reservation.
        let content_length = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
        let mut body = BodyReader::new(body, *max, deadline);
        let is_large = body.read_beyond(SMALL_REQUEST_BYTES).await.map_err(to_problem)?;
        if !is_large {
            return Ok((body.bytes, None));
        }

        // Reserve the announced length, or the maximum if the length is unknown.
        let reserved_bytes = content_length.unwrap_or(*max).min(*max);
        let services = dispatcher.services();
        let reservation = memory_budget
            .reserve(services.admission.requester(caller).caller_id(), reserved_bytes)
            .await;
        let reservation = reservation
            .inspect_err(|failure| services.metrics.over_limit.count_failure("", failure))?;

        body.grow(reserved_bytes);
        // Read to the end: more than `max` bytes are an error.
        body.read_beyond(*max).await.map_err(to_problem)?;
        Ok((body.bytes, Some(reservation)))
    }

    async fn call_operation(
        &self,
        kind: OperationKind,
        parsed: EncodedMessage,
        call: JsonRequestContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let mut request = operation::request_from_bytes(kind, parsed.bytes.into())?;
        empty_criteria::check(&request, call.json)?;
        let index_in_batch = 0;
        request_id::fill_operation(&mut request, call.headers, index_in_batch)?;

        let dispatcher = &self.api.dispatcher;
        let queue = dispatcher.queue(1, &call.extensions());
        let timeout_ms = call.timeout_ms()?;
        let received_at = call.received_at;
        let execution = unary::execute(dispatcher, kind, request, timeout_ms, received_at, &queue);
        to_json(self.response_schema, &execution.await?)
    }

    async fn call_batch(
        &self,
        parsed: EncodedMessage,
        call: JsonRequestContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let has_proto_names = parsed.has_proto_names;
        let request = pipeline::decode_request(parsed.bytes.into())?;
        let mut response = batch::call(&self.api.dispatcher, request, call).await?;
        for result in &mut response.results {
            if !has_proto_names
                && let Some(OperationResponse::Failure(failure)) = &mut result.response
            {
                *failure = failure_in_json_names(std::mem::take(failure).into()).into();
            }
        }

        let mut encoded = Vec::new();
        pipeline::encode_response(&response, &mut encoded);
        to_json(self.response_schema, &encoded)
    }

    async fn call_service(
        &self,
        mut parsed: EncodedMessage,
        call: JsonRequestContext<'_>,
    ) -> Result<Vec<u8>, Failure> {
        request_id::fill_message(self.request_schema, &mut parsed, call.headers)?;
        let services = self.api.grpc.on_behalf_of(&call.extensions());
        let result = services.unary(&self.path, parsed.bytes.into(), call.deadline).await?;
        to_json(self.response_schema, &result)
    }
}

/// The context of a JSON request: everything except its decoded message.
pub(crate) struct JsonRequestContext<'a> {
    pub(crate) headers: &'a HeaderMap,
    /// The request body, as the caller sent it.
    pub(crate) json: &'a [u8],
    caller: Arc<Caller>,
    pub(crate) received_at: Instant,
    deadline: Instant,
}

impl JsonRequestContext<'_> {
    /// Returns request extensions that identify the caller.
    pub(crate) fn extensions(&self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(Arc::clone(&self.caller));
        extensions
    }

    /// Returns the timeout in milliseconds, counted from arrival. Fails if the deadline has passed.
    pub(crate) fn timeout_ms(&self) -> Result<u64, Failure> {
        if Instant::now() >= self.deadline {
            return Err(deadline::expired());
        }
        let timeout = deadline::subtract_response_margin(self.deadline - self.received_at);
        Ok(millis(timeout).max(1))
    }
}

/// Parses the request timeout from [`DEADLINE_HEADER`], or returns the default.
pub fn request_timeout(headers: &HeaderMap) -> Result<Duration, Failure> {
    let Some(header) = headers.get(DEADLINE_HEADER) else {
        return Ok(Duration::from_millis(DEADLINE_MS_DEFAULT));
    };

    let digits = header.to_str().ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
    match digits.and_then(|digits| digits.parse().ok()) {
        Some(ms @ 1..=DEADLINE_MS_MAX) => Ok(Duration::from_millis(ms)),
        _ => {
            let message = format!(
                "the header Jeton-Deadline-Ms is malformed: send milliseconds, 1 to \
                 {DEADLINE_MS_MAX}, or leave it out for {DEADLINE_MS_DEFAULT}"
            );
            Err(not_executed_failure(Code::InvalidArgument, reason::INVALID_REQUEST, message))
        }
    }
}

/// The failure for a body that did not arrive in time.
fn incomplete_body() -> Failure {
    let message = "the body did not arrive in time, or was cut off; nothing was executed";
    not_executed_failure(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, message)
}

fn from_json(schema: &MessageSchema, json: &[u8]) -> Result<EncodedMessage, Failure> {
    transcode::parse(schema, json).map_err(|problem| {
        let message = format!("{problem}; see /openapi.json");
        not_executed_failure(Code::InvalidArgument, reason::UNDECODABLE_MESSAGE, message)
    })
}

pub(super) fn to_json(schema: &MessageSchema, message: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut json = Vec::with_capacity(2 * message.len() + 256);
    let print_result = transcode::print(schema, message, &mut json);
    print_result
        .map_err(|MalformedMessage| reply::internal_error("can't encode the JSON response"))?;
    Ok(json)
}

/// Rewrites the field names in a failure to their JSON names.
fn failure_in_json_names(mut failure: Failure) -> Failure {
    failure.message = as_json_names(&failure.message).into_owned().into();
    for violation in &mut failure.violations {
        violation.field = as_json_names(&violation.field).into_owned();
        violation.description = as_json_names(&violation.description).into_owned();
    }
    failure
}

/// The shared state of the JSON API's handlers.
pub struct JsonApi {
    pub dispatcher: Arc<Dispatcher>,
    /// The in-process gRPC services that handle the JSON requests for methods other than
    /// operations.
    pub grpc: LocalService,
    /// Largest JSON body, in bytes.
    pub json_bytes_max: usize,
    /// The memory budget for large bodies.
    pub memory_budget: Arc<RequestMemory>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_schema() -> &'static MessageSchema {
        transcode::schema("jeton.v1.RevokeWhereRequest")
    }

    fn parse_request(json: &str) -> Result<EncodedMessage, Failure> {
        from_json(request_schema(), json.as_bytes())
    }

    #[test]
    fn json_output_has_string_integers_base64_bytes_and_default_fields() {
        let json = r#"{"tenant":"acme","request":{"id":"AAECAwQFBgcICQoLDA0ODw==","ageMs":"7"}}"#;
        let message = parse_request(json).expect("the request is valid").bytes;
        let text =
            String::from_utf8(to_json(request_schema(), &message).expect("JSON")).expect("UTF-8");
        for part in [r#""ageMs":"7""#, r#""id":"AAECAwQFBgcICQoLDA0ODw==""#, r#""subject":"""#] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }

    #[test]
    fn errors_do_not_echo_field_values() {
        for (json, message) in [
            ("", "line 1, column 0: no JSON"),
            ("{\"tenant\":\"x\"", "no JSON"),
            ("{\"tenant\":\"x\"} more", "no JSON"),
            ("[]", "wrong type"),
            ("{\"tenannt\":\"jrt_secret\"}", "unrecognized field name 'tenannt'"),
            ("{\"tenant\":{\"a\":\"jrt_secret\"}}", "wrong type"),
            ("{\"request\":{\"id\":\"jrt_secret!\"}}", "wrong type"),
            ("{\"request\":\"jrt_secret\"}", "wrong type"),
            ("{\"wholeTenant\":\"jrt_secret\"}", "wrong type"),
            ("{\"tenant\":\"a\",\"tenant\":\"jrt_secret\"}", "twice"),
        ] {
            let failure = parse_request(json).expect_err(json);
            assert_eq!(failure.reason, "UNDECODABLE_MESSAGE", "{json}");
            assert!(failure.message.contains(message), "{json}: {}", failure.message);
            assert!(!failure.message.contains("secret"), "{json}: {}", failure.message);
        }

        let deeply_nested_json = "[".repeat(10_000);
        assert!(parse_request(&deeply_nested_json).is_err(), "deeply nested JSON must be rejected");
    }

    #[test]
    fn deadline_header_is_optional_and_validated() {
        let parse_header = |text: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(text) = text {
                headers.insert(DEADLINE_HEADER, text.parse().expect("a header value"));
            }
            request_timeout(&headers)
        };

        assert_eq!(parse_header(None), Ok(Duration::from_secs(5)));
        assert_eq!(parse_header(Some("1")), Ok(Duration::from_millis(1)));
        assert_eq!(parse_header(Some("600000")), Ok(Duration::from_secs(600)));
        for bad in ["0", "600001", "-1", "+1", "1s", "", "99999999999999999999"] {
            assert_eq!(parse_header(Some(bad)).expect_err(bad).reason, "INVALID_REQUEST");
        }
    }
}
