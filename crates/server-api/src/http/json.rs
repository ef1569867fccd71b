//! The API as JSON: `POST` a request in proto3's JSON form, and get the response in the same form.
//!
//! ```text
//!  JSON ─▶ bytes ─┬▶ an operation, or several ─▶ dispatcher ─┬▶ bytes ─▶ JSON
//!                 └▶ all else ─▶ its gRPC service, in-process ┘
//! ```
//!
//! Checks, refusals and metrics are the same as for gRPC calls, and new services work without any
//! change here. Refusals by the state machine are data, with status 200. Failures are problem
//! details (RFC 9457), which use the JSON names of fields.
//!
//! The content type must be `application/json`. Browsers send that to another origin only after a
//! preflight request, which this server does not answer.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use jeton_server_base::access::{self, Caller};
use jeton_server_base::calls::deadline;
use jeton_server_base::calls::failures::unexecuted;
use jeton_server_base::operations::dispatcher::Dispatcher;
use jeton_server_base::operations::unary;
use jeton_wire::decode::DEADLINE_MS_MAX;
use jeton_wire::failure::reason;
use jeton_wire::operation::{self, Kind};
use jeton_wire::pb::v1::operation_result::Response as OperationResponse;
use jeton_wire::{Failure, pipeline, reply};
use prost_reflect::MethodDescriptor;
use tokio::time::Instant;
use tonic::Code;
use tonic::codegen::http::Extensions;
use tonic::codegen::http::uri::PathAndQuery;
use zeroize::Zeroizing;

use super::body::{self, Arriving, BodyError};
use super::problem::Problem;
use super::transcode::{self, Garbled, Parsed, Shape, as_json_names};
use super::{batch, empty_criteria, request_id};
use crate::grpc::in_process::LocalService;
use crate::request_room::{RequestRoom, SMALL_BYTES, TakenRoom};
use jeton_core::ids::millis;

/// The header that carries the request timeout in milliseconds.
pub const DEADLINE_HEADER: &str = "jeton-deadline-ms";
/// The timeout of a request without [`DEADLINE_HEADER`].
pub const DEADLINE_MS_DEFAULT: u64 = 5_000;

/// The arrival time of a request that was queued. Its timeout counts from this instant.
#[derive(Clone, Copy)]
pub struct Received(pub Instant);

/// One method of the API, as JSON.
#[derive(Clone)]
pub(crate) struct Method {
    api: Arc<JsonApi>,
    /// The method's gRPC path.
    path: PathAndQuery,
    input: &'static Shape,
    output: &'static Shape,
    route: Route,
}

/// How a method is dispatched.
#[derive(Clone, Copy)]
enum Route {
    Operation(Kind),
    Batch,
    Service,
}

impl Method {
    /// # Panics
    /// If the API has no such method.
    pub(crate) fn new(method: &MethodDescriptor, api: &Arc<JsonApi>) -> Self {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let input = transcode::shape(method.input().full_name());
        let route = match Kind::at(&path) {
            Some(kind) => Route::Operation(kind),
            None if method.full_name() == batch::PIPELINE => Route::Batch,
            None => Route::Service,
        };
        Self {
            api: Arc::clone(api),
            path: path.parse().expect("names are letters and dots"),
            input,
            output: transcode::shape(method.output().full_name()),
            route,
        }
    }

    /// Handles a JSON request.
    pub(crate) async fn answer(self, request: Request) -> Response {
        let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
        self.try_answer(request).await.map(|json| (headers, json)).into_response()
    }

    async fn try_answer(&self, request: Request) -> Result<Vec<u8>, Problem> {
        let (parts, body) = request.into_parts();
        let waited = parts.extensions.get::<Received>().map(|Received(since)| *since);
        let received = waited.unwrap_or_else(Instant::now);
        if !body::is_of_type(&parts.headers, "application/json") {
            return Err(Problem::unsupported_media_type("application/json"));
        }
        let deadline = received + deadline(&parts.headers)?;
        let caller = access::caller(&parts.extensions);
        let (bytes, _room) = self.read(body, &caller, deadline).await?;
        let sent = from_json(self.input, &bytes)?;
        let has_proto_names = sent.has_proto_names;
        let call = Call { headers: &parts.headers, json: &bytes, caller, received, deadline };
        let answered = match self.route {
            Route::Operation(kind) => self.operation(kind, sent, call).await,
            Route::Batch => self.batch(sent, call).await,
            Route::Service => self.service(sent, call).await,
        };
        answered.map_err(|failure| {
            if has_proto_names { failure.into() } else { failure_in_json_names(failure).into() }
        })
    }

    /// Reads a body. For a large body, also returns a memory reservation that is released on drop.
    async fn read(
        &self,
        body: Body,
        caller: &Arc<Caller>,
        deadline: Instant,
    ) -> Result<(Zeroizing<Vec<u8>>, Option<TakenRoom>), Problem> {
        let JsonApi { json_bytes_max: max, room, dispatcher, .. } = &*self.api;
        let problem = |error| match error {
            BodyError::TooLarge => Problem::too_large(*max),
            BodyError::Incomplete => incomplete().into(),
        };
        let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
        let mut body = Arriving::new(body, *max, deadline);
        if !body.read_beyond(SMALL_BYTES).await.map_err(problem)? {
            return Ok((body.bytes, None));
        }
        let bytes = announced.unwrap_or(*max).min(*max);
        let services = dispatcher.services();
        let taken = room.take(services.admission.requester(caller).number(), bytes).await;
        let taken = taken.inspect_err(|why| services.metrics.over_limit.count_failure("", why))?;
        body.grow(bytes);
        body.read_beyond(*max).await.map_err(problem)?;
        Ok((body.bytes, Some(taken)))
    }

    async fn operation(
        &self,
        kind: Kind,
        sent: Parsed,
        call: Call<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let mut request = operation::request_from_bytes(kind, sent.bytes.into())?;
        empty_criteria::check(&request, call.json)?;
        request_id::fill(&mut request, call.headers, 0)?;
        let dispatcher = &self.api.dispatcher;
        let queue = dispatcher.queue(1, &call.extensions());
        let left_ms = call.left()?;
        let received = call.received;
        let answered = unary::execute(dispatcher, kind, request, left_ms, received, &queue);
        to_json(self.output, &answered.await?)
    }

    async fn batch(&self, sent: Parsed, call: Call<'_>) -> Result<Vec<u8>, Failure> {
        let has_proto_names = sent.has_proto_names;
        let request = pipeline::decode_request(sent.bytes.into())?;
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
        to_json(self.output, &encoded)
    }

    async fn service(&self, mut sent: Parsed, call: Call<'_>) -> Result<Vec<u8>, Failure> {
        request_id::add(self.input, &mut sent, call.headers)?;
        let services = self.api.grpc.on_behalf_of(&call.extensions());
        let answered = services.unary(&self.path, sent.bytes.into(), call.deadline).await?;
        to_json(self.output, &answered)
    }
}

/// The context of a JSON request: everything except its decoded message.
pub(crate) struct Call<'a> {
    pub(crate) headers: &'a HeaderMap,
    pub(crate) json: &'a [u8],
    caller: Arc<Caller>,
    pub(crate) received: Instant,
    deadline: Instant,
}

impl Call<'_> {
    /// Returns request extensions that identify the caller.
    pub(crate) fn extensions(&self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(Arc::clone(&self.caller));
        extensions
    }

    /// Returns the timeout in milliseconds, counted from arrival. Fails if the deadline has passed.
    pub(crate) fn left(&self) -> Result<u64, Failure> {
        if Instant::now() >= self.deadline {
            return Err(deadline::expired());
        }
        let left = deadline::without_travel(self.deadline - self.received);
        Ok(millis(left).max(1))
    }
}

/// Parses the request timeout from [`DEADLINE_HEADER`], or returns the default.
pub fn deadline(headers: &HeaderMap) -> Result<Duration, Failure> {
    let Some(header) = headers.get(DEADLINE_HEADER) else {
        return Ok(Duration::from_millis(DEADLINE_MS_DEFAULT));
    };
    let digits = header.to_str().ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
    match digits.and_then(|digits| digits.parse().ok()) {
        Some(ms @ 1..=DEADLINE_MS_MAX) => Ok(Duration::from_millis(ms)),
        _ => {
            let words = format!(
                "the header Jeton-Deadline-Ms is malformed: send milliseconds, 1 to \
                 {DEADLINE_MS_MAX}, or leave it out for {DEADLINE_MS_DEFAULT}"
            );
            Err(unexecuted(Code::InvalidArgument, reason::INVALID_REQUEST, words))
        }
    }
}

/// The failure for a body that did not arrive in time.
fn incomplete() -> Failure {
    let words = "the body did not arrive in time, or was cut off; nothing was executed";
    unexecuted(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED, words)
}

fn from_json(shape: &Shape, json: &[u8]) -> Result<Parsed, Failure> {
    transcode::parse(shape, json).map_err(|problem| {
        let words = format!("{problem}; see /openapi.json");
        unexecuted(Code::InvalidArgument, reason::UNDECODABLE_MESSAGE, words)
    })
}

pub(super) fn to_json(shape: &Shape, message: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut json = Vec::with_capacity(2 * message.len() + 256);
    let printed = transcode::print(shape, message, &mut json);
    printed.map_err(|Garbled| reply::bug("the answer can't be JSON"))?;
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
    /// The gRPC services that answer JSON requests.
    pub grpc: LocalService,
    /// Largest JSON body, in bytes.
    pub json_bytes_max: usize,
    /// The memory budget for large bodies.
    pub room: Arc<RequestRoom>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape() -> &'static Shape {
        transcode::shape("jeton.v1.RevokeWhereRequest")
    }

    fn request(json: &str) -> Result<Parsed, Failure> {
        from_json(shape(), json.as_bytes())
    }

    #[test]
    fn positions_are_strings_bytes_are_base64_and_nothing_is_left_out() {
        let sent = r#"{"tenant":"acme","request":{"id":"AAECAwQFBgcICQoLDA0ODw==","ageMs":"7"}}"#;
        let message = request(sent).expect("good").bytes;
        let text = String::from_utf8(to_json(shape(), &message).expect("JSON")).expect("UTF-8");
        for part in [r#""ageMs":"7""#, r#""id":"AAECAwQFBgcICQoLDA0ODw==""#, r#""subject":"""#] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }

    #[test]
    fn errors_do_not_repeat_the_value() {
        for (json, words) in [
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
            let failure = request(json).expect_err(json);
            assert_eq!(failure.reason, "UNDECODABLE_MESSAGE", "{json}");
            assert!(failure.message.contains(words), "{json}: {}", failure.message);
            assert!(!failure.message.contains("secret"), "{json}: {}", failure.message);
        }
        let deep = "[".repeat(10_000);
        assert!(request(&deep).is_err(), "depth is bounded");
    }

    #[test]
    fn a_deadline_is_milliseconds_or_nothing() {
        let of = |text: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(text) = text {
                headers.insert(DEADLINE_HEADER, text.parse().expect("a header value"));
            }
            deadline(&headers)
        };
        assert_eq!(of(None), Ok(Duration::from_secs(5)));
        assert_eq!(of(Some("1")), Ok(Duration::from_millis(1)));
        assert_eq!(of(Some("600000")), Ok(Duration::from_secs(600)));
        for bad in ["0", "600001", "-1", "+1", "1s", "", "99999999999999999999"] {
            assert_eq!(of(Some(bad)).expect_err(bad).reason, "INVALID_REQUEST");
        }
    }
}
