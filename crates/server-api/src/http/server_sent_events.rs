//! Revocations as server-sent events (WHATWG HTML, "Server-sent events"): the watch for clients
//! without gRPC.
//!
//! ```text
//!  GET /v1/WatchService/Watch?tenant=acme ─▶ WatchService, in-process ─▶ text/event-stream
//! ```
//!
//! The `id` of an event is its position in the feed. A client that reconnects with `Last-Event-ID`,
//! as browsers do automatically, resumes at that position, on any node. This module keeps no
//! backlog: it requests the next message when the caller has read the previous one, and the watch
//! service disconnects callers that read nothing.
//!
//! A browser's `EventSource` reconnects only after status 200. Transient failures are therefore
//! sent to it as an event instead of an error status, whichever part of the node reports them: see
//! [`failure_response`].
//!
//! The stream is one-way, so callers can't send heartbeat requests (probes). The node sends one to
//! the watch service every second, and passes the response on as a `fresh` event. That event shows
//! how old the node's data was, but not the delivery latency. To include the latency, the caller
//! makes its own read, and waits until the stream reaches that read's position: see
//! `docs/reference/http.md`.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{self, HeaderMap, HeaderName};
use axum::response::{IntoResponse as _, Response};
use futures::{Stream, StreamExt as _, stream};
use jeton_core::ids::{ClusterId, millis};
use jeton_core::text::hex;
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::watch_service_client::WatchServiceClient;
use jeton_wire::{Failure, Violation};
use prost::Message as _;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use v1::watch_response::Response as WatchReply;

use super::form::Form;
use super::problem::ProblemDetails;
use super::{json, transcode};
use crate::grpc::in_process::LocalService;

/// The path of the stream.
pub const PATH: &str = "/v1/WatchService/Watch";
/// The interval at which the node sends heartbeat requests to the watch service on the caller's
/// behalf. An idle event stream gets a keep-alive comment at the same interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client should wait before it reconnects, in milliseconds.
const RECONNECT_DELAY_MS: u64 = 1_000;
/// The content type of the stream.
const EVENT_STREAM_TYPE: &str = "text/event-stream";
/// Header with the id of the last event that a reconnecting client has received.
const LAST_EVENT_ID: &str = "last-event-id";
/// Maximum number of heartbeat requests (probes) queued for the watch service, which responds to
/// each one or drops it within seconds.
const PROBE_CHANNEL_CAPACITY: usize = 4;

/// The parameters of a request.
struct WatchParameters {
    tenant: String,
    /// Whether to begin with all revocations in force. Ignored if `from` is set.
    snapshot: bool,
    /// The feed position after which to resume.
    from: Option<v1::FeedPosition>,
    /// Whether `from`, if set, came from the URL rather than from `Last-Event-ID`. A client resends
    /// its URL unchanged whenever it reconnects.
    is_cursor_in_url: bool,
}

/// Builds an event-stream response. `X-Accel-Buffering` stops nginx from buffering the events.
fn event_stream_response(texts: impl Stream<Item = String> + Send + 'static) -> Response {
    let body = Body::from_stream(texts.map(|text| Ok::<_, Status>(Bytes::from(text))));
    let buffering_header = HeaderName::from_static("x-accel-buffering");
    let response_headers =
        [(CONTENT_TYPE, EVENT_STREAM_TYPE), (CACHE_CONTROL, "no-store"), (buffering_header, "no")];
    (response_headers, body).into_response()
}

/// Returns the path of the first gRPC method that serves this HTTP watch request:
/// `SnapshotRevocations` if the stream begins with a snapshot, and otherwise `Watch`.
pub fn method<B>(request: &http::Request<B>) -> &'static str {
    let parameters =
        WatchParameters::parse(request.uri().query().unwrap_or_default(), request.headers());
    if parameters.is_ok_and(|parameters| parameters.snapshot && parameters.from.is_none()) {
        "/jeton.v1.WatchService/SnapshotRevocations"
    } else {
        "/jeton.v1.WatchService/Watch"
    }
}

/// Whether a request comes from an `EventSource`, or from another client that accepts its format.
fn is_event_source<B>(request: &http::Request<B>) -> bool {
    let mut accept_headers = request.headers().get_all(ACCEPT).iter();
    request.uri().path() == PATH
        && accept_headers.any(|value| value.as_bytes().starts_with(EVENT_STREAM_TYPE.as_bytes()))
}

/// Builds the response to a failed request, usually problem details. For a transient failure, an
/// `EventSource` instead gets a stream with a single event, so that it reconnects.
pub fn failure_response<B>(request: &http::Request<B>, failure: Failure) -> Response {
    let is_transient = matches!(
        failure.code,
        Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::ResourceExhausted
    );
    if !is_transient || !is_event_source(request) {
        return ProblemDetails::from(failure).into_response();
    }

    let retry_ms =
        failure.retry_after.map_or(RECONNECT_DELAY_MS, |wait| wait.as_millis().max(1) as u64);
    let text = format!("retry: {retry_ms}\n{}", final_event(&failure));
    event_stream_response(stream::iter([text]))
}

/// `GET /v1/WatchService/Watch`.
pub(crate) async fn watch(State(grpc): State<LocalService>, request: Request) -> Response {
    let parameters =
        WatchParameters::parse(request.uri().query().unwrap_or_default(), request.headers());
    let parameters = match parameters {
        Ok(parameters) => parameters,
        Err(failure) => return failure_response(&request, failure),
    };

    let services = grpc.on_behalf_of(request.extensions());
    let (sender, texts) = mpsc::channel(1);
    tokio::spawn(async move {
        if let Err(status) =
            send_events(WatchServiceClient::new(services), parameters, &sender).await
        {
            // Sending fails only if the caller has disconnected.
            let _ = sender.send(Err(status)).await;
        }
    });

    // Wait for the first event, so that a failure at the start can still set the HTTP status.
    let mut event_texts = ReceiverStream::new(texts);
    let first_event = match event_texts.next().await.unwrap_or_else(|| Err(interrupted_error())) {
        Ok(first) => first,
        Err(status) => return failure_response(&request, Failure::from(&status)),
    };

    // The status is 200 from here on, so later failures must be sent as events.
    let remaining_events =
        event_texts.map(|text| text.unwrap_or_else(|status| final_event(&Failure::from(&status))));
    event_stream_response(
        stream::iter([format!("retry: {RECONNECT_DELAY_MS}\n{first_event}")])
            .chain(remaining_events),
    )
}

type Client = WatchServiceClient<LocalService>;
/// Sends formatted events to the caller. Buffers one chunk while the next is built.
type EventSender = mpsc::Sender<Result<String, Status>>;

/// Sends the requested events until the caller disconnects.
async fn send_events(
    mut client: Client,
    parameters: WatchParameters,
    sender: &EventSender,
) -> Result<(), Status> {
    let WatchParameters { tenant, snapshot, from, is_cursor_in_url } = parameters;
    let mut text = String::new();

    let starts_with_snapshot = snapshot && from.is_none();
    if !starts_with_snapshot {
        let failure = match EventWatch::begin(&mut client, &tenant, from).await {
            Ok((cursor, event_watch)) => {
                let started = position_event("started", &cursor);
                return follow_watch(event_watch, started, sender).await;
            }
            Err(status) => Failure::from(&status),
        };
        if !is_cursor_invalid(&failure) {
            return Err(failure.into());
        }

        // Report the invalid position as an event, because a browser doesn't reconnect after an
        // error status. The event clears the client's `Last-Event-ID`.
        text = final_event(&failure);

        // Close the stream, so that the client reconnects without a position. A position in the URL
        // can't be cleared, and every reconnect would fail again. In that case, keep the stream
        // open and send a snapshot.
        if !is_cursor_in_url {
            return send(sender, text).await;
        }
    }

    let cursor = send_snapshot(&mut client, &tenant, &mut text, sender).await?;
    let (_, event_watch) = EventWatch::begin(&mut client, &tenant, Some(cursor)).await?;
    follow_watch(event_watch, text, sender).await
}

/// Sends all revocations in force, and returns the snapshot's position. `text` buffers the unsent
/// events. It still contains the snapshot's last batch when this function returns.
async fn send_snapshot(
    client: &mut Client,
    tenant: &str,
    text: &mut String,
    sender: &EventSender,
) -> Result<v1::FeedPosition, Status> {
    text.push_str(&format_event("snapshot", None, "{}"));
    let request = v1::SnapshotRevocationsRequest { tenant: tenant.to_owned() };
    let mut batches = client.snapshot_revocations(request).await?.into_inner();

    loop {
        let batch = batches.message().await?.ok_or_else(interrupted_error)?;
        for event in &batch.events {
            // The event has no id, because a client can't resume in the middle of a snapshot.
            text.push_str(&format_event("revocation", None, &event_json(event)?));
        }
        if let Some(cursor) = batch.complete_at {
            text.push_str(&position_event("complete", &cursor));
            return Ok(cursor);
        }
        send(sender, std::mem::take(text)).await?;
    }
}

/// Sends `text`, and then each event of the watch until the caller disconnects.
async fn follow_watch(
    mut active_watch: EventWatch,
    mut text: String,
    sender: &EventSender,
) -> Result<(), Status> {
    loop {
        send(sender, text).await?;
        text = tokio::select! {
            () = sender.closed() => return Ok(()),
            next = active_watch.next() => next?,
        };
    }
}

async fn send(sender: &EventSender, text: String) -> Result<(), Status> {
    sender.send(Ok(text)).await.map_err(|_| Status::cancelled("the caller has disconnected"))
}

/// Formats a failure as the last event of a stream. If the client's position is invalid, the event
/// has an empty id, which clears the client's `Last-Event-ID`.
fn final_event(failure: &Failure) -> String {
    let data = json!({ "reason": failure.reason, "detail": failure.message }).to_string();
    if is_cursor_invalid(failure) {
        format_event("compacted", Some(""), &data)
    } else {
        format_event("end", None, &data)
    }
}

impl WatchParameters {
    fn parse(query: &str, headers: &HeaderMap) -> Result<Self, Failure> {
        let malformed_query_error =
            |_| Violation::new("query", "is malformed, or names a parameter twice");
        let form = Form::parse(query.as_bytes()).map_err(malformed_query_error)?;
        if let Some(name) = form.first_unknown(&["tenant", "snapshot", "from"]) {
            // Don't quote the parameter's name in the error, because it could be a token.
            let problem = format!("has an unknown parameter of {} bytes", name.len());
            return Err(Violation::new("query", problem).into());
        }

        let Some(tenant) = form.get("tenant") else {
            return Err(Violation::new("tenant", "is missing: give it in the query").into());
        };
        let snapshot = match form.get("snapshot") {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(Violation::new("snapshot", "must be true or false").into()),
        };

        // A reconnecting client sends both the URL parameter `from` and the `Last-Event-ID` header.
        // Prefer the header, which has the newer position.
        let last_event_id = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
        let parse_position = |field: &str, text: &str| {
            let problem = "must be the id of an event of this stream, unchanged";
            parse_event_id(text).ok_or_else(|| Violation::new(field, problem))
        };
        let from = if let Some(id) = last_event_id {
            Some(parse_position("Last-Event-ID", id.to_str().unwrap_or_default())?)
        } else if let Some(id) = form.get("from") {
            Some(parse_position("from", id)?)
        } else {
            None
        };

        let tenant = tenant.to_owned();
        let is_cursor_in_url = last_event_id.is_none();
        Ok(Self { tenant, snapshot, from, is_cursor_in_url })
    }
}

/// An open in-process stream from the watch service, whose messages become server-sent events.
struct EventWatch {
    requests: mpsc::Sender<v1::WatchRequest>,
    responses: Streaming<v1::WatchResponse>,
    /// The start time of the stream. Each heartbeat request (probe) carries the milliseconds since
    /// this time as its nonce, so the nonce in a response reveals that response's age.
    started_at: Instant,
    next_probe_at: Instant,
    /// Whether an event was sent to the caller since the last heartbeat request. If not, a
    /// keep-alive is due.
    has_sent_since_probe: bool,
}

impl EventWatch {
    /// Starts a watch after `from`, or at the current position. Also returns the start position.
    async fn begin(
        client: &mut Client,
        tenant: &str,
        from: Option<v1::FeedPosition>,
    ) -> Result<(v1::FeedPosition, Self), Status> {
        let (requests, outgoing) = mpsc::channel(PROBE_CHANNEL_CAPACITY);
        let start = v1::WatchStart { tenant: tenant.to_owned(), from };
        let start = v1::watch_request::Request::Start(start);
        // The channel is new, so it has capacity and its receiver exists.
        let _ = requests.try_send(v1::WatchRequest { request: Some(start) });

        let mut responses = client.watch(ReceiverStream::new(outgoing)).await?.into_inner();
        let first_response = responses.message().await?.and_then(|message| message.response);
        let Some(WatchReply::Started(cursor)) = first_response else {
            return Err(interrupted_error());
        };

        let started_at = Instant::now();
        // Send the first heartbeat request at once. Its response becomes the first `fresh` event,
        // and the caller can't rely on its copy of the revocations until that event arrives.
        Ok((
            cursor,
            Self {
                requests,
                responses,
                started_at,
                next_probe_at: started_at,
                has_sent_since_probe: true,
            },
        ))
    }

    fn elapsed_ms(&self) -> u64 {
        millis(self.started_at.elapsed())
    }

    /// Waits for the next event or keep-alive, and returns its text. Sends heartbeat requests
    /// (probes) while it waits.
    async fn next(&mut self) -> Result<String, Status> {
        loop {
            let received = tokio::select! {
                biased;
                received = self.responses.message() => received?,
                () = sleep_until(self.next_probe_at) => {
                    self.send_probe();
                    let needs_keep_alive = !self.has_sent_since_probe;
                    self.has_sent_since_probe = false;
                    if needs_keep_alive {
                        return Ok(": keep-alive\n\n".to_owned());
                    }
                    continue;
                }
            };

            self.has_sent_since_probe = true;
            let reply = received.and_then(|message| message.response);
            return self.format_reply(reply);
        }
    }

    /// Sends a heartbeat request to the watch service, and schedules the next one.
    fn send_probe(&mut self) {
        self.next_probe_at = Instant::now() + PROBE_INTERVAL;
        let heartbeat = v1::WatchProbe { nonce: self.elapsed_ms() };
        let request = Some(v1::watch_request::Request::Probe(heartbeat));
        // If the channel is full, drop this heartbeat request: enough earlier ones are
        // still waiting.
        let _ = self.requests.try_send(v1::WatchRequest { request });
    }

    /// Formats a revocation, or the response to a heartbeat request, as a server-sent event. Fails
    /// on any other message, and at the end of the stream.
    fn format_reply(&self, reply: Option<WatchReply>) -> Result<String, Status> {
        let text = match reply {
            Some(WatchReply::Event(event)) => {
                let cursor = event.at.as_ref().ok_or_else(interrupted_error)?;
                format_event("revocation", Some(&event_id(cursor)), &event_json(&event)?)
            }
            Some(WatchReply::Echo(echo)) => {
                let cursor = echo.at.as_ref().ok_or_else(interrupted_error)?;
                let mut data = position_json(cursor);
                let age_ms = self.elapsed_ms().saturating_sub(echo.nonce);
                data["ageMs"] = age_ms.to_string().into();
                data["horizonUnixMs"] = echo.horizon_unix_ms.to_string().into();
                data["horizonPosition"] = echo.horizon_position.to_string().into();
                data["formedUnixMs"] = echo.formed_unix_ms.to_string().into();
                data["incomplete"] = echo.incomplete.into();
                format_event("fresh", Some(&event_id(cursor)), &data.to_string())
            }
            Some(WatchReply::Started(_)) | None => return Err(interrupted_error()),
        };
        Ok(text)
    }
}

/// Returns whether `failure` means that the watch can't resume from the caller's position.
fn is_cursor_invalid(failure: &Failure) -> bool {
    failure.reason == reason::COMPACTED || failure.reason == reason::WRONG_CLUSTER
}

fn interrupted_error() -> Status {
    Status::unavailable("the stream was interrupted: continue from the last position received")
}

/// Formats a server-sent event. `data` must be one line.
fn format_event(event: &str, id: Option<&str>, data: &str) -> String {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    format!("{id}event: {event}\ndata: {data}\n\n")
}

/// Formats an event that only reports a position, from which a client can resume.
fn position_event(event: &str, cursor: &v1::FeedPosition) -> String {
    format_event(event, Some(&event_id(cursor)), &position_json(cursor).to_string())
}

fn event_json(event: &v1::RevocationEvent) -> Result<String, Status> {
    let json =
        json::to_json(transcode::schema("jeton.v1.RevocationEvent"), &event.encode_to_vec())?;
    String::from_utf8(json).map_err(|_| Status::internal("an event can't be encoded as JSON"))
}

fn position_json(cursor: &v1::FeedPosition) -> Value {
    json!({ "position": cursor.position.to_string() })
}

/// Formats a feed position as an event id: cluster, position and time.
fn event_id(cursor: &v1::FeedPosition) -> String {
    let cluster = hex::encode(&cursor.cluster_id);
    format!("{cluster}.{}.{}", cursor.position, cursor.at_unix_ms)
}

fn parse_event_id(text: &str) -> Option<v1::FeedPosition> {
    let mut parts = text.split('.');
    let cluster = parts.next()?;
    let position = parts.next()?;
    let timestamp_text = parts.next()?;
    let cluster: [u8; size_of::<ClusterId>()] = hex::decode_array(cluster)?;

    let has_only_digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    let is_well_formed =
        parts.next().is_none() && has_only_digits(position) && has_only_digits(timestamp_text);
    if !is_well_formed {
        return None;
    }
    Some(v1::FeedPosition {
        cluster_id: Bytes::copy_from_slice(&cluster),
        position: position.parse().ok()?,
        at_unix_ms: timestamp_text.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_id_round_trips_and_malformed_ids_are_rejected() {
        let cluster_id = Bytes::from_static(&[0xab; 16]);
        let cursor = v1::FeedPosition { cluster_id, position: u64::MAX, at_unix_ms: 7 };
        assert_eq!(parse_event_id(&event_id(&cursor)), Some(cursor.clone()));

        let valid_id = event_id(&cursor);
        for bad in
            ["", "..", "1.2.3", &valid_id[2..], &format!("{valid_id}.1"), &format!("{valid_id}0x")]
        {
            assert_eq!(parse_event_id(bad), None, "{bad}");
        }
        let id_with_plus_sign = valid_id.replace(".7", ".+7");
        assert_eq!(parse_event_id(&id_with_plus_sign), None);
        assert_eq!(parse_event_id(&valid_id.replace("ab", "é")), None);
    }

    #[test]
    fn watch_parameters_are_parsed_from_query_and_last_event_id_header() {
        let parse = |query: &str, last: Option<&str>| {
            let mut headers = HeaderMap::new();
            if let Some(last) = last {
                headers.insert(LAST_EVENT_ID, last.parse().expect("a header value"));
            }
            WatchParameters::parse(query, &headers)
        };

        let event_id_at = |position| format!("{}.{position}.7", "ab".repeat(16));
        let parsed_parameters =
            parse(&format!("tenant=acme&from={}", event_id_at(1)), Some(&event_id_at(2)))
                .expect("valid");
        assert_eq!(parsed_parameters.from.map(|cursor| cursor.position), Some(2));
        let after_reset = parse("tenant=acme&snapshot=true", Some("")).expect("valid");
        assert!(after_reset.snapshot && after_reset.from.is_none());

        for bad in ["", "tenant=", "tenant=a&tenant=b", "tenant=a&x=1", "tenant=a&snapshot=1"] {
            assert_eq!(parse(bad, None).err().expect(bad).reason, "INVALID_REQUEST", "{bad}");
        }
        assert!(parse("tenant=a&from=1", None).is_err() && parse("tenant=a", Some("1")).is_err());
    }
}
