//! Reports that a receiver did not accept an event: to the log, the audit log and the metrics.

use jeton_core::ids::UnixMs;
use jeton_core::limits::ACKNOWLEDGED_AHEAD_MAX;
use jeton_server_base::audit::{Actor, AuditEvent, Outcome};
use jeton_server_base::http_client::without_tokens;
use serde_json::{Value, json};
use tracing::warn;

use super::Transmitter;
use super::outbox::{Item, Outbox};

/// The errors that receivers report by name (RFC 8935 §2.4).
const CODES: [&str; 6] = [
    "invalid_request",
    "invalid_key",
    "invalid_issuer",
    "invalid_audience",
    "authentication_failed",
    "access_denied",
];

/// Why an event was not accepted.
pub(crate) struct RefusalCause {
    /// An HTTP status, or one of [`CODES`].
    pub(crate) code: String,
    /// The receiver's error message.
    pub(crate) words: String,
    pub(crate) is_refused: bool,
}

impl RefusalCause {
    /// Parses an error that a receiver has reported: `{"err":"invalid_key","description":"…"}`.
    pub(crate) fn reported(error: &Value) -> Self {
        let field = |name| error.get(name).and_then(Value::as_str).unwrap_or_default();
        let code = CODES.into_iter().find(|code| *code == field("err")).unwrap_or("other");
        let words = format!("{} {}", field("err"), field("description"));
        let words = without_tokens(&words.trim().replace(char::is_control, " "), &[]);
        Self { code: code.to_owned(), words, is_refused: true }
    }
}

/// Postpones an event that a receiver did not accept, and reports that to operators. Returns
/// whether it is sent again.
pub(crate) fn refuse(
    transmitter: &Transmitter,
    outbox: &Outbox,
    item: &Item,
    now: UnixMs,
    why: &RefusalCause,
) -> bool {
    let name = outbox.name();
    let position = item.position;
    // A full outbox drops no event while the receiver is merely unavailable.
    let is_last = outbox.gives_up(item, now) && (why.is_refused || !outbox.is_full());
    // A receiver that polls and refuses everything would gather all events of a day here.
    let is_polled = outbox.kept.stream.delivery.url().is_none();
    let refused = transmitter.retries.of(&name, |refused| refused.count());
    let is_last = is_last || (is_polled && refused >= ACKNOWLEDGED_AHEAD_MAX);
    let is_new = transmitter.retries.of(&name, |refused| {
        let is_new = !refused.has(position);
        refused.is_polled = is_polled;
        refused.fail(outbox.jti(position), item.event(), &why.words, now);
        if is_last {
            refused.forget(position);
        } else {
            refused.postpone(position, why.is_refused);
        }
        is_new
    });
    let (tenant, stream, _) = &name;
    let jti = outbox.jti(position);
    let event = item.event();
    let words = &*why.words;
    warn!(%tenant, %stream, jti, event, why = words, is_last, "a receiver refused an event");
    transmitter.services.metrics.signals.add("refused");
    transmitter.services.metrics.signals_refused.add(&why.code);
    if is_new || is_last {
        let owner = Some(&outbox.kept.stream.owner).filter(|owner| !owner.is_empty());
        let actor = Actor { name: owner.cloned(), ..Actor::default() };
        let asked = json!({ "stream": stream.as_str(), "jti": jti, "event": event });
        let outcome = Outcome::Failure { reason: &why.code, words };
        let action = if is_last { "GiveUpEvent" } else { "RefuseEvent" };
        let tenant = Some(tenant.as_str());
        let request = Some(&asked);
        let event = AuditEvent { tenant, request, ..AuditEvent::new(&actor, action, outcome) };
        transmitter.services.access.audit.note(&event);
    }
    !is_last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_a_receiver_is_text_on_one_line() {
        let why =
            RefusalCause::reported(&json!({ "err": "invalid_key", "description": "no\nsuch key" }));
        assert_eq!((&*why.code, &*why.words), ("invalid_key", "invalid_key no such key"));
        assert_eq!(RefusalCause::reported(&json!("odd")).code, "other");
    }
}
