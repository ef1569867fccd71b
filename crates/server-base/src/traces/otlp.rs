//! Exports traces of calls to `trace_collector`, by OTLP: JSON over HTTP.
//!
//! A call becomes a span of its caller's trace, if the `traceparent` header says that the trace is
//! sampled. Below it are the steps of this node: writing the command to the log, with the sync, and
//! applying it. Time between them is spent with waiting for others: the leader, or a quorum.
//!
//! No call waits for the collector. Spans that it does not accept are lost.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use jeton_core::ids::Position;
use jeton_core::release;
use jeton_core::text::hex;
use jeton_raft::{Clock, Node};
use jeton_wire::Failure;
use jeton_wire::operation::Kind;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::http_client::{HttpClient, Message};
use crate::traces::context::Trace;

/// How often spans are sent.
const EVERY: Duration = Duration::from_secs(1);
/// Calls in one message; more are dropped.
const CALLS_MAX: usize = 2_000;

/// A call that has ended.
pub(crate) struct TracedCall {
    pub(crate) trace: Trace,
    pub(crate) kind: Kind,
    pub(crate) received: Instant,
    pub(crate) ended: Instant,
    /// Where its command is in the log, if it has one.
    pub(crate) position: Option<Position>,
    pub(crate) failure: Option<Failure>,
}

/// Collects traced calls, and sends them to the collector in batches.
pub struct SpanExporter {
    url: String,
    /// The address for logs: the rest of the URL may contain a key.
    shown: String,
    http_client: HttpClient,
    clock: Arc<dyn Clock>,
    ended: Mutex<Vec<TracedCall>>,
}

/// The host and port of a collector's address. `None`: it is none.
fn host_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let usual = match uri.scheme_str()? {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    Some(format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(usual)))
}

/// What is wrong with a collector's address.
pub fn problem(url: &str) -> Option<String> {
    (!url.is_empty() && host_of(url).is_none())
        .then(|| format!("is \"{url}\": write http://collector:4318/v1/traces"))
}

impl SpanExporter {
    /// `None`: this node exports none.
    pub fn new(url: &str, authorities: &Path, clock: Arc<dyn Clock>) -> Option<Arc<Self>> {
        let host = host_of(url)?;
        let shown = format!("{}://{host}", url.split(':').next()?);
        let http_client = HttpClient::new(&[host], authorities);
        let url = url.to_owned();
        Some(Arc::new(Self { url, shown, http_client, clock, ended: Mutex::default() }))
    }

    pub(crate) fn add(&self, call: TracedCall) {
        let mut ended = self.ended.lock();
        if call.trace.is_sampled && ended.len() < CALLS_MAX {
            ended.push(call);
        }
    }

    /// Exports until it is dropped.
    pub async fn run(self: Arc<Self>, node: Node) {
        let mut is_failing = false;
        loop {
            sleep(EVERY).await;
            let calls = std::mem::take(&mut *self.ended.lock());
            if calls.is_empty() {
                continue;
            }
            let body = self.message(&node, &calls).to_string();
            let message = Message { kind: "application/json", body, authorization: None };
            let why = match self.http_client.post(&self.url, &message).await {
                Ok(answer) if answer.status.is_success() => None,
                Ok(answer) => Some(format!("it answered {}: {}", answer.status, answer.why)),
                Err(why) => Some(why),
            };
            if let (false, Some(why)) = (is_failing, &why) {
                warn!(url = self.shown, %why, "the collector accepts no traces: they are lost");
            }
            is_failing = why.is_some();
        }
    }

    /// An `ExportTraceServiceRequest`.
    fn message(&self, node: &Node, calls: &[TracedCall]) -> Value {
        let (now, wall) = (Instant::now(), u128::from(self.clock.wall().0) * 1_000_000);
        let at = |at: Instant| (wall - now.duration_since(at).as_nanos().min(wall)).to_string();
        let mut spans = Vec::new();
        for call in calls {
            let id = span_id();
            let span = |id: &str, parent: &str, name: &str, kind: u8, times: (Instant, Instant)| {
                json!({
                    "traceId": call.trace.to_string(),
                    "spanId": id,
                    "parentSpanId": parent,
                    "name": name,
                    "kind": kind,
                    "startTimeUnixNano": at(times.0),
                    "endTimeUnixNano": at(times.1),
                })
            };
            let path = call.kind.path().trim_start_matches('/');
            let parent = hex::encode(&call.trace.parent);
            // 2: the span of a server. 1: a step within it.
            let mut whole = span(&id, &parent, path, 2, (call.received, call.ended));
            if let Some(failure) = &call.failure {
                whole["status"] = json!({ "code": 2, "message": failure.reason });
            }
            if let Some(position) = call.position {
                let value = json!({ "stringValue": position.to_string() });
                whole["attributes"] = json!([{ "key": "jeton.position", "value": value }]);
            }
            spans.push(whole);
            let steps = call.position.and_then(|at| node.times(at)).unwrap_or_default();
            for (name, times) in [("write the log", steps.written), ("apply", steps.applied)] {
                spans.extend(times.map(|times| span(&span_id(), &id, name, 1, times)));
            }
        }
        let text =
            |key: &str, value: String| json!({ "key": key, "value": { "stringValue": value } });
        let of = [
            text("service.name", "jeton".to_owned()),
            text("service.version", release::name().to_owned()),
            text("service.instance.id", node.id().to_string()),
        ];
        let scope = json!({ "scope": { "name": "jeton" }, "spans": spans });
        json!({ "resourceSpans": [{ "resource": { "attributes": of }, "scopeSpans": [scope] }] })
    }
}

/// A new id. If the system has no randomness, zeros: collectors refuse such a span.
fn span_id() -> String {
    hex::encode(&getrandom::u64().unwrap_or(0).to_ne_bytes())
}
