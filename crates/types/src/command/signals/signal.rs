//! Signals: OpenID CAEP events other than revocations, such as a password change. An authorization
//! server submits them, and the cluster delivers them to receivers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::command::Violation;
use crate::command::check::check_bytes;
use crate::ids::{StreamId, SubjectId};
use crate::limits;

/// The URI prefix of CAEP event types. Appending an event's short name gives its type.
const CAEP_TYPE_PREFIX: &str = "https://schemas.openid.net/secevent/caep/event-type/";

/// The supported events, and the required fields of each (OpenID CAEP 1.0 §3).
const EVENTS: &[(&str, &[&str])] = &[
    ("credential-change", &["credential_type", "change_type"]),
    ("token-claims-change", &["claims"]),
    ("assurance-level-change", &["namespace", "current_level"]),
    ("device-compliance-change", &["previous_status", "current_status"]),
    ("risk-level-change", &["principal", "current_level"]),
];

/// Returns the type URI of an event, given its short name or its URI. Returns `None` if the event
/// is not supported.
#[must_use]
pub fn event_type(event_name: &str) -> Option<Arc<str>> {
    let event_name = short_name(event_name);
    let is_known = EVENTS.iter().any(|(event, _)| *event == event_name);
    is_known.then(|| Arc::from(format!("{CAEP_TYPE_PREFIX}{event_name}")))
}

/// Returns the short name of an event type.
#[must_use]
pub fn short_name(event: &str) -> &str {
    event.strip_prefix(CAEP_TYPE_PREFIX).unwrap_or(event)
}

/// Returns the short names of all events, comma-separated, for error messages and help.
#[must_use]
pub fn short_names() -> String {
    EVENTS.iter().map(|(event_name, _)| *event_name).collect::<Vec<_>>().join(", ")
}

/// Returns the type URIs of all supported events.
pub fn event_types() -> impl Iterator<Item = String> {
    EVENTS.iter().map(|(event_name, _)| format!("{CAEP_TYPE_PREFIX}{event_name}"))
}

/// An event for receivers, which [`crate::command::Operation::SendSignal`] submits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    /// The subject of the event; `None` if the event is about the stream itself.
    pub subject: Option<SubjectId>,
    /// The stream to send to; `None` for all streams that requested this event type.
    pub stream: Option<StreamId>,
    /// The type of the event, a URI.
    pub event: Arc<str>,
    /// The content of the event: a JSON object.
    pub details: Arc<str>,
}

impl Signal {
    /// Validates the fields.
    ///
    /// # Errors
    /// The [`Violation`] of the first invalid field.
    pub fn check(&self) -> Result<(), Violation> {
        if self.event.is_empty() || self.event.len() > limits::ID_BYTES_MAX {
            return Err(Violation::new("event", "must have 1 to 256 bytes"));
        }

        check_bytes("details", self.details.as_bytes(), limits::SIGNAL_BYTES_MAX)?;
        let Ok(details) = serde_json::from_str::<Map<String, Value>>(&self.details) else {
            return Err(Violation::new("details", "must be a JSON object, {\"…\":…}"));
        };

        // Each CAEP event type requires certain fields in its details. Other types are accepted,
        // because nodes also send events about a stream itself, which are not in `EVENTS`.
        let event_name = short_name(&self.event);
        let Some((_, required)) = EVENTS.iter().find(|(event, _)| *event == event_name) else {
            return Ok(());
        };
        if let Some(missing_field) = required.iter().find(|field| !details.contains_key(**field)) {
            let problem = format!("must contain {missing_field}: see {event_name} in OpenID CAEP");
            return Err(Violation::new("details", problem));
        }

        Ok(())
    }
}
