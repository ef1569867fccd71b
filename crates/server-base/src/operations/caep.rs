//! Validates the events that callers send to receivers against the OpenID CAEP specification.

use jeton_core::signal::{self, Signal};
use jeton_wire::Violation;
use serde_json::{Map, Value};

/// The values that CAEP allows for enumerated fields. A key is `event/field`, or only `field` if
/// the rule applies to all events.
const ALLOWED_VALUES: [(&str, &[&str]); 7] = [
    ("initiating_entity", &["admin", "user", "policy", "system"]),
    ("credential-change/change_type", &["create", "revoke", "update", "delete"]),
    ("assurance-level-change/change_direction", &["increase", "decrease"]),
    ("device-compliance-change/previous_status", &["compliant", "not-compliant"]),
    ("device-compliance-change/current_status", &["compliant", "not-compliant"]),
    ("risk-level-change/previous_level", &["LOW", "MEDIUM", "HIGH"]),
    ("risk-level-change/current_level", &["LOW", "MEDIUM", "HIGH"]),
];

/// Checks the values of an event that a caller wants to send. The state machine checks only that
/// the required fields are there.
pub(crate) fn check(signal: &Signal) -> Result<(), Violation> {
    let details: Map<String, Value> = serde_json::from_str(&signal.details).unwrap_or_default();
    for (field, allowed) in ALLOWED_VALUES {
        let (event, name) = field.split_once('/').unwrap_or(("", field));
        let applies = event.is_empty() || event == signal::short_name(&signal.event);
        if !applies {
            continue;
        }
        let Some(value) = details.get(name) else { continue };
        if !value.as_str().is_some_and(|value| allowed.contains(&value)) {
            let problem = format!("has an invalid {name}: write one of {}", allowed.join(", "));
            return Err(Violation::new("details", problem));
        }
    }

    let device = details.get("subject").and_then(|subject| subject.get("device"));
    if device.is_some_and(|device| !device["format"].is_string()) {
        let problem =
            "has a subject.device without a format: write {\"format\":\"opaque\",\"id\":…}";
        return Err(Violation::new("details", problem));
    }
    Ok(())
}
