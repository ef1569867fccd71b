//! Handles an event that a receiver did not accept: schedules its retry or gives up on it, and
//! reports the failure in the log, the audit log and the metrics.

use jeton_core::ids::UnixMs;
use jeton_core::limits::ACKNOWLEDGED_AHEAD_MAX;
use jeton_server_base::audit::{Actor, AuditEvent, AuditOutcome};
use jeton_server_base::http_client::redact_text;
use serde_json::{Value, json};
use tracing::warn;

use super::Transmitter;
use super::outbox::{Outbox, PendingEvent};

/// The standard error codes with which a receiver refuses an event (RFC 8935 §2.4).
const ERROR_CODES: [&str; 6] = [
    "invalid_request",
    "invalid_key",
    "invalid_issuer",
    "invalid_audience",
    "authentication_failed",
    "access_denied",
];

/// Why an event was not accepted.
pub(crate) struct RefusalCause {
    /// An HTTP status, one of [`ERROR_CODES`], `other` or `unavailable`.
    pub(crate) code: String,
    /// The receiver's error message.
    pub(crate) message: String,
    /// `true` if the receiver refused the event, `false` if the receiver was unavailable.
    pub(crate) is_refused: bool,
}

impl RefusalCause {
    /// Parses an error that a receiver has reported: `{"err":"invalid_key","description":"…"}`.
    pub(crate) fn from_report(error: &Value) -> Self {
        let get_text_field = |name| error.get(name).and_then(Value::as_str).unwrap_or_default();
        let code =
            ERROR_CODES.into_iter().find(|code| *code == get_text_field("err")).unwrap_or("other");
        let message = format!("{} {}", get_text_field("err"), get_text_field("description"));
        let message = redact_text(&message.trim().replace(char::is_control, " "), &[]);
        Self { code: code.to_owned(), message, is_refused: true }
    }
}

/// Schedules a retry for an event that a receiver did not accept, and reports the failure to
/// operators. Returns `false` if this was the last attempt, in which case the caller must store the
/// event as acknowledged, so that it is not sent again.
pub(crate) fn record_refusal(
    transmitter: &Transmitter,
    outbox: &Outbox,
    item: &PendingEvent,
    now: UnixMs,
    cause: &RefusalCause,
) -> bool {
    let stream_key = outbox.stream_key();
    let position = item.position;

    let is_polled = outbox.stored.stream.delivery.url().is_none();
    let is_last_attempt = should_give_up(transmitter, outbox, item, now, cause);
    let is_first_failure = transmitter.retry_schedules.with_receiver(&stream_key, |refused| {
        let is_first_failure = !refused.contains_event(position);
        refused.is_polled = is_polled;
        refused.record_failure(outbox.jti(position), item.short_type(), &cause.message, now);
        if is_last_attempt {
            refused.forget(position);
        } else {
            refused.postpone(position, cause.is_refused);
        }
        is_first_failure
    });

    let Outbox { tenant, id: stream, .. } = outbox;
    let jti = outbox.jti(position);
    let event = item.short_type();
    let message = &*cause.message;
    warn!(
        %tenant, %stream, jti, event, why = message, is_last = is_last_attempt,
        "a receiver refused an event"
    );
    transmitter.services.metrics.signals.add("refused");
    transmitter.services.metrics.signals_refused.add(&cause.code);

    if is_first_failure || is_last_attempt {
        let owner = &outbox.stored.stream.owner;
        let name = if owner.is_empty() { None } else { Some(owner.clone()) };
        let actor = Actor { name, ..Actor::default() };
        let details = json!({ "stream": stream.as_str(), "jti": jti, "event": event });
        let outcome = AuditOutcome::Failure { reason: &cause.code, message };
        let action = if is_last_attempt { "GiveUpEvent" } else { "RefuseEvent" };
        let tenant = Some(tenant.as_str());
        let request = Some(&details);
        let audit_event =
            AuditEvent { tenant, request, ..AuditEvent::new(&actor, action, outcome) };
        transmitter.services.access.audit.record(&audit_event);
    }

    !is_last_attempt
}

/// Returns whether an event that has just failed gets no further attempt.
fn should_give_up(
    transmitter: &Transmitter,
    outbox: &Outbox,
    item: &PendingEvent,
    now: UnixMs,
    cause: &RefusalCause,
) -> bool {
    // If the stream can store no more out-of-order acknowledgements (`is_full`), give up on the
    // event only if the receiver actually refused it. Keep it if the receiver was merely
    // unavailable.
    let is_out_of_attempts =
        outbox.is_last_attempt(item, now) && (cause.is_refused || !outbox.is_full());

    // Limit how many refused events are kept for retry if the receiver polls. Otherwise a receiver
    // that refuses everything would make a whole day of events accumulate in memory.
    let is_polled = outbox.stored.stream.delivery.url().is_none();
    let refused_count = transmitter.retry_schedules.refused_count(&outbox.stream_key());
    is_out_of_attempts || (is_polled && refused_count >= ACKNOWLEDGED_AHEAD_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_in_a_receivers_error_message_are_replaced_by_spaces() {
        let cause = RefusalCause::from_report(
            &json!({ "err": "invalid_key", "description": "no\nsuch key" }),
        );
        assert_eq!((&*cause.code, &*cause.message), ("invalid_key", "invalid_key no such key"));
        assert_eq!(RefusalCause::from_report(&json!("odd")).code, "other");
    }
}
