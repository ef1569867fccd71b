//! Poll-based event delivery (RFC 8936). In one request, a receiver acknowledges earlier events and
//! fetches the next ones from its stream's [`Outbox`].
//!
//! An event is *settled* once it need not be sent again: it was acknowledged, superseded, or given
//! up. An outbox is *full* if its stream can store no more out-of-order acknowledgements. Its
//! oldest event is then sent even during its backoff.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_core::stream::{Delivery, EventPosition};
use jeton_server_api::http::problem::ProblemDetails;
use jeton_server_base::access::CATCH_UP_TIMEOUT;
use jeton_server_base::admission::LimitPolicy;
use jeton_server_base::calls::failures::{response_build_failure, storage_failure};
use jeton_wire::{Failure, Violation};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use super::receiver::{HttpResult, ReceiverRequest, json_response, not_found, parse_body};
use crate::signals::outbox::{Outbox, PendingEvent, ReadLimit};
use crate::signals::report_refusal::{RefusalCause, record_refusal};
use crate::signals::retry_schedule::StreamKey;

/// Maximum events in one poll response.
const EVENTS_MAX: usize = 100;

/// Interval at which a long poll checks for stream changes and shutdown, neither of which wakes it
/// up.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The body of a poll request (RFC 8936 §2.4).
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PollRequest {
    max_events: Option<usize>,
    // Some receivers send `null` instead of leaving a field out.
    return_immediately: Option<bool>,
    ack: Option<Vec<String>>,
    set_errs: Option<Map<String, Value>>,
    /// Sent only by caep.dev's receiver, which can't parse responses with `moreAvailable`.
    #[serde(rename = "stream_id")]
    stream_id: Option<IgnoredAny>,
}

/// Handles `POST …/ssf/poll/{stream}`: records the receiver's acknowledgements and errors, waits
/// for events if necessary, and returns them signed.
pub(super) async fn poll(mut receiver: ReceiverRequest) -> HttpResult {
    let request: PollRequest = parse_body(&receiver.body)?;
    let (id, stored) = receiver.find_stream(receiver.path.get("stream").map(String::as_str))?;
    if stored.stream.delivery != Delivery::Poll {
        return Err(Violation::new("stream", "pushes its events, and can't be polled").into());
    }

    let acknowledged_jtis = request.ack.unwrap_or_default();
    let errors = request.set_errs.unwrap_or_default();
    let transmitter = Arc::clone(&receiver.transmitter);
    let services = &transmitter.services;
    let stream_key =
        StreamKey { tenant: receiver.tenant.clone(), id: id.clone(), version: stored.version };
    let refused_count = transmitter.retry_schedules.refused_count(&stream_key);

    // Keep `feed` alive while the poll waits, because a dropped feed sends no notifications.
    let feed = services.feed(&receiver.tenant)?;
    let mut feed_changes = feed.subscribe();

    let max_events = request.max_events.unwrap_or(EVENTS_MAX).min(EVENTS_MAX);
    // Read twice as many events as a response can hold. The first half may be the previous poll's
    // events, which this request acknowledges, and the second half is for this response. One extra
    // event shows whether more are available.
    let limit = ReadLimit { refused_events: refused_count, ..ReadLimit::items(2 * EVENTS_MAX + 1) };
    let read_outbox = async |cursor| {
        let result = Outbox::read(&services.node, &receiver.tenant, &id, limit, cursor).await;
        let no_such_stream = || not_found("you have no such stream here");
        result
            .map_err(|error| ProblemDetails::from(storage_failure(&error)))?
            .ok_or_else(no_such_stream)
    };
    let mut outbox = read_outbox(None).await?;

    let settled_events =
        record_feedback(&receiver, &stream_key, &outbox, &acknowledged_jtis, &errors).await?;

    let is_deliverable = |outbox: &Outbox, item: &PendingEvent| {
        let is_backing_off = transmitter.retry_schedules.is_backing_off(&stream_key, item.position);
        !settled_events.contains(&item.position) && (!is_backing_off || outbox.is_full())
    };
    let has_deliverable =
        |outbox: &Outbox| outbox.due_events().any(|item| is_deliverable(outbox, item));

    // If there is nothing to send, wait for an event until the poll's deadline.
    let is_long_poll =
        max_events > 0 && request.return_immediately != Some(true) && !has_deliverable(&outbox);
    while is_long_poll && !has_deliverable(&outbox) {
        let next_check = receiver.poll_deadline.min(Instant::now() + RECHECK_INTERVAL);
        let _ = timeout_at(next_check, feed_changes.changed()).await;
        if Instant::now() >= receiver.poll_deadline || services.admission.is_draining() {
            break;
        }
        outbox = read_outbox(Some(outbox.cursor())).await?;
    }

    if is_long_poll && has_deliverable(&outbox) {
        reauthorize(&mut receiver).await?;
    }

    // Sign the events on a worker thread, because signing is CPU-intensive.
    let deliverable_events: HashSet<EventPosition> = outbox
        .due_events()
        .filter(|item| is_deliverable(&outbox, item))
        .map(|item| item.position)
        .collect();
    let now = receiver.now;
    let sign = move || sign_events(&outbox, &deliverable_events, max_events, now);
    let SignedEvents { sets, has_more } = services.threads.run(&receiver.tenant, sign).await??;

    let mut response = json!({ "sets": sets });
    // Omit `moreAvailable` for caep.dev's receiver, the only one that sends `stream_id`.
    if has_more && request.stream_id.is_none() {
        response["moreAvailable"] = true.into();
    }
    Ok(json_response(&response))
}

/// Stores which events the receiver has acknowledged or refused. Returns the settled events.
async fn record_feedback(
    receiver: &ReceiverRequest,
    stream_key: &StreamKey,
    outbox: &Outbox,
    acknowledged_jtis: &[String],
    errors: &Map<String, Value>,
) -> Result<HashSet<EventPosition>, Failure> {
    let transmitter = &receiver.transmitter;
    let node = &transmitter.services.node;
    let mut settled_events = settled_by(outbox, acknowledged_jtis);

    // Schedule a retry for each event that the receiver has refused. If the event has had its last
    // attempt, treat it like an acknowledged event instead, so that it isn't sent again.
    for (jti, error) in errors {
        let item = outbox.parse_jti(jti).and_then(|event| outbox.find(event));
        let Some(item) = item.filter(|item| !settled_events.contains(&item.position)) else {
            continue;
        };
        let cause = RefusalCause::from_report(error);
        let will_retry = record_refusal(transmitter, outbox, item, receiver.now, &cause);
        if !will_retry {
            settled_events.insert(item.position);
        }
    }

    transmitter.retry_schedules.with_receiver(stream_key, |refused| {
        refused.retain(|event| !settled_events.contains(&event))
    });
    if !settled_events.is_empty() || outbox.needs_renewal() {
        let progress = outbox.progress_after(&settled_events);
        outbox.store_progress(&receiver.permit, node, progress, receiver.deadline).await?;
    }

    Ok(settled_events)
}

/// Authorizes the caller again after a long poll, during which it may have lost its access.
async fn reauthorize(receiver: &mut ReceiverRequest) -> Result<(), ProblemDetails> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let ReceiverRequest { credentials, tenant, transmitter, .. } = &*receiver;
    let services = &transmitter.services;
    let identity = credentials.identify(transmitter, tenant, deadline).await?;
    credentials.admit(services, &identity, tenant, LimitPolicy::Never, deadline).await?;
    receiver.name = identity.owner(services)?;
    receiver.find_stream(receiver.path.get("stream").map(String::as_str))?;
    Ok(())
}

/// Returns the events that need not be sent again: those that the receiver acknowledges, and older
/// events that an acknowledged event makes obsolete.
fn settled_by(outbox: &Outbox, acknowledged_jtis: &[String]) -> HashSet<EventPosition> {
    let accepted: HashSet<EventPosition> =
        acknowledged_jtis.iter().filter_map(|jti| outbox.parse_jti(jti)).collect();
    let mut settled = HashSet::new();
    for position in accepted {
        settled.insert(position);
        if let Some(event) = outbox.find(position) {
            settled.extend(outbox.superseded_by(event));
        }
    }
    settled
}

/// The events of one poll response.
struct SignedEvents {
    /// The security event tokens (SETs), by their `jti`.
    sets: Map<String, Value>,
    has_more: bool,
}

/// Signs the first `max_events` of the `deliverable` events.
fn sign_events(
    outbox: &Outbox,
    deliverable: &HashSet<EventPosition>,
    max_events: usize,
    now: UnixMs,
) -> Result<SignedEvents, Failure> {
    let mut events = outbox.due_events().filter(|item| deliverable.contains(&item.position));
    let mut sets = Map::new();
    for item in events.by_ref().take(max_events) {
        let token = outbox.sign_token(item, now).map_err(|error| response_build_failure(&error))?;
        sets.insert(outbox.jti(item.position), token.into());
    }
    Ok(SignedEvents { sets, has_more: events.next().is_some() })
}
