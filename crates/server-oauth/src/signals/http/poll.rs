//! Poll-based event delivery (RFC 8936).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::stream::{Delivery, EventPosition};
use jeton_server_api::http::problem::Problem;
use jeton_server_base::access::CATCH_UP;
use jeton_server_base::admission::Counting;
use jeton_server_base::calls::failures::{not_created, unreadable};
use jeton_wire::{Failure, Violation};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};

use super::receiver::{HttpResult, Receiver, json_response, not_found, parsed};
use crate::signals::outbox::{Item, Outbox, ReadLimit};
use crate::signals::report_refusal::{RefusalCause, refuse};

/// Maximum events in one poll response.
const EVENTS_MAX: usize = 100;

/// Interval at which a long poll checks for stream changes and shutdown without being notified.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A poll (RFC 8936 §2.4).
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
    named: Option<IgnoredAny>,
}

/// `POST …/ssf/poll/{stream}`.
pub(super) async fn poll(mut receiver: Receiver) -> HttpResult {
    let polled: PollRequest = parsed(&receiver.body)?;
    let (id, kept) = receiver.find(receiver.path.get("stream").map(String::as_str))?;
    if kept.stream.delivery != Delivery::Poll {
        return Err(Violation::new("stream", "pushes its events, and can't be polled").into());
    }
    let ack = polled.ack.unwrap_or_default();
    let errors = polled.set_errs.unwrap_or_default();
    let transmitter = Arc::clone(&receiver.transmitter);
    let services = &transmitter.services;
    let name = (receiver.tenant.clone(), id.clone(), kept.version);
    let postponed = transmitter.retries.of(&name, |refused| refused.count());
    // Must not be dropped while the poll waits: a dropped feed sends no notifications.
    let feed = services.feed(&receiver.tenant)?;
    let mut wakes = feed.wakes();
    let max = polled.max_events.unwrap_or(EVENTS_MAX).min(EVENTS_MAX);
    // Read enough to find all events that the last poll may have returned, whatever its maximum
    // was, and one more to know whether there are more.
    let reach = ReadLimit { refused: postponed, ..ReadLimit::items(2 * EVENTS_MAX + 1) };
    let look = async |before| {
        let looked = Outbox::read(&services.node, &receiver.tenant, &id, reach, before).await;
        let gone = || not_found("you have no such stream here");
        looked.map_err(|error| Problem::from(unreadable(&error)))?.ok_or_else(gone)
    };
    let mut outbox = look(None).await?;
    let accepted: HashSet<EventPosition> = ack.iter().filter_map(|jti| outbox.named(jti)).collect();
    let newer = accepted.iter().filter_map(|event| outbox.find(*event));
    let void: Vec<EventPosition> = newer.flat_map(|item| outbox.made_void_by(item)).collect();
    let mut settled: HashSet<EventPosition> = accepted.into_iter().chain(void).collect();
    for (jti, error) in &errors {
        let item = outbox.named(jti).and_then(|event| outbox.find(event));
        let Some(item) = item.filter(|item| !settled.contains(&item.position)) else { continue };
        let why = RefusalCause::reported(error);
        if !refuse(&transmitter, &outbox, item, receiver.now, &why) {
            settled.insert(item.position);
        }
    }
    transmitter.retries.of(&name, |refused| refused.retain(|event| !settled.contains(&event)));
    if !settled.is_empty() || outbox.is_to_be_renewed() {
        outbox
            .note(&receiver.permit, &services.node, outbox.progress_after(&settled), receiver.until)
            .await?;
    }
    let is_new = |outbox: &Outbox, item: &Item| {
        let waits = transmitter.retries.of(&name, |refused| refused.waits(item.position));
        !settled.contains(&item.position) && (!waits || outbox.is_full())
    };
    let has_new = |outbox: &Outbox| outbox.due().any(|item| is_new(outbox, item));
    let waits = max > 0 && polled.return_immediately != Some(true) && !has_new(&outbox);
    while waits && !has_new(&outbox) {
        let next_look = receiver.polls_until.min(Instant::now() + LOOK_EVERY);
        let _ = timeout_at(next_look, wakes.changed()).await;
        if Instant::now() >= receiver.polls_until || services.admission.is_draining() {
            break;
        }
        outbox = look(Some(outbox.known())).await?;
    }
    if waits && has_new(&outbox) {
        // The caller may have lost its access meanwhile.
        let until = Instant::now() + CATCH_UP;
        let Receiver { credentials, tenant, .. } = &receiver;
        let known = credentials.identify(&transmitter, tenant, until).await?;
        credentials.admit(services, &known, tenant, Counting::Never, until).await?;
        receiver.name = known.owner(services)?;
        receiver.find(receiver.path.get("stream").map(String::as_str))?;
    }
    let new: HashSet<EventPosition> =
        outbox.due().filter(|item| is_new(&outbox, item)).map(|item| item.position).collect();
    let signed = services.threads.run(&receiver.tenant, {
        let now = receiver.now;
        move || {
            let mut open = outbox.due().filter(|item| new.contains(&item.position));
            let mut sets = Map::new();
            for item in open.by_ref().take(max) {
                let token = outbox.token(item, now).map_err(|error| not_created(&error))?;
                sets.insert(outbox.jti(item.position), token.into());
            }
            Ok::<_, Failure>((sets, open.next().is_some()))
        }
    });
    let (sets, more) = signed.await??;
    let mut answer = json!({ "sets": sets });
    if more && polled.named.is_none() {
        answer["moreAvailable"] = true.into();
    }
    Ok(json_response(&answer))
}
