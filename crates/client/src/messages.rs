//! Turns machine-readable answers into sentences. Never contains a token, digest, payload or key.

use std::time::Duration;

use jeton_wire::Violation;

/// Joins violations.
pub(crate) fn list(violations: &[Violation]) -> String {
    violations.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Returns the error of the last attempt, in brackets.
pub(crate) fn last(last: Option<&str>) -> String {
    last.map(|last| format!(" (the last one: {last})")).unwrap_or_default()
}

/// Returns how long to wait, as part of a sentence.
pub(crate) fn retry_after(pause: Option<Duration>) -> String {
    pause.map(|pause| format!("; try again in {} ms", pause.as_millis())).unwrap_or_default()
}

/// Returns the reason that follows a code.
pub(crate) fn reason(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(", {reason}") }
}
