//! Formats audit events as JSON lines. The field names follow the Elastic Common Schema, which
//! OpenTelemetry also uses. Fields that neither standard defines begin with `jeton.`.

use chrono::{DateTime, SecondsFormat, Utc};
use jeton_core::ids::UnixMs;
use serde_json::{Map, Value};

use super::Actor;

/// Maximum length of a text field in bytes. Longer texts are truncated.
const TEXT_BYTES_MAX: usize = 1_024;
/// Maximum size of a logged request's JSON. For a larger request, only its size is logged.
const REQUEST_BYTES_MAX: usize = 8 * 1_024;

/// Prefixes of refresh tokens, API keys and OAuth client secrets.
const SECRET_PREFIXES: [&str; 3] = ["jrt_", "jkey_", "jsec_"];
/// The minimum number of bytes after a prefix such as `jkey_` for a string to be redacted as a
/// secret. A shorter string is assumed to be an ordinary name.
const SECRET_BYTES_MIN: usize = 32;

/// How an action ended.
#[derive(Debug, Clone, Copy)]
pub enum AuditOutcome<'a> {
    /// The action took effect.
    Success,
    /// The action had no effect.
    Failure { reason: &'a str, message: &'a str },
    /// The action may or may not have taken effect.
    Unknown,
}

/// An action of a caller, whether it succeeded or not.
#[derive(Debug, Clone)]
pub struct AuditEvent<'a> {
    pub actor: &'a Actor,
    /// The name of the method or command, such as `RevokeFamily`.
    pub action: &'a str,
    pub outcome: AuditOutcome<'a>,
    pub tenant: Option<&'a str>,
    /// The request, without fields that must not be logged.
    pub request: Option<&'a Value>,
    /// The action's position in the replicated log.
    pub position: Option<u64>,
    /// The number of identical actions aggregated into this line.
    pub count: u64,
    /// Whether this line is written before the action runs. A second line then reports the outcome.
    pub is_start: bool,
}

impl<'a> AuditEvent<'a> {
    pub fn new(actor: &'a Actor, action: &'a str, outcome: AuditOutcome<'a>) -> Self {
        Self {
            actor,
            action,
            outcome,
            tenant: None,
            request: None,
            position: None,
            count: 1,
            is_start: false,
        }
    }
}

/// Formats an event as an unclosed JSON object. The writer appends the sequence number and MAC.
pub(super) fn format_line(event: &AuditEvent<'_>, time: UnixMs, node: Option<u64>) -> String {
    let mut fields = Map::new();
    let mut insert_field = |name: &str, value: Value| fields.insert(name.to_owned(), value);
    insert_field("@timestamp", format_timestamp(time).into());
    insert_field("event.dataset", "jeton.audit".into());
    insert_field("event.action", truncate_field(event.action).into());
    insert_field("service.name", "jeton".into());
    if let Some(node) = node {
        insert_field("service.node.name", node.to_string().into());
    }

    let outcome = match event.outcome {
        AuditOutcome::Success => "success",
        AuditOutcome::Unknown => "unknown",
        AuditOutcome::Failure { reason, message } => {
            insert_field("event.code", reason.into());
            insert_field("event.reason", truncate_field(message).into());
            "failure"
        }
    };
    insert_field("event.outcome", outcome.into());

    if let Some(name) = &event.actor.name {
        insert_field("user.name", (**name).into());
    }
    if let Some(from) = event.actor.from {
        insert_field("source.ip", from.ip().to_canonical().to_string().into());
        // The port is 0 if it is unknown, as when a proxy has reported only the IP address.
        if from.port() != 0 {
            insert_field("source.port", from.port().into());
        }
    }
    if let Some(trace) = event.actor.trace {
        insert_field("trace.id", trace.to_string().into());
    }

    if let Some(tenant) = event.tenant {
        insert_field("jeton.tenant", truncate_field(tenant).into());
    }
    if let Some(position) = event.position {
        // Log positions are strings in all of Jeton's JSON, because a double can't represent every
        // `u64`.
        insert_field("jeton.position", position.to_string().into());
    }
    if event.is_start {
        insert_field("event.type", "start".into());
    }
    if event.count > 1 {
        insert_field("jeton.count", event.count.into());
    }

    if let Some(request) = event.request {
        let json_len = request.to_string().len();
        let request_json = if json_len <= REQUEST_BYTES_MAX {
            request.clone()
        } else {
            format!("({json_len} bytes, which is too long for a line)").into()
        };
        insert_field("jeton.request", request_json);
    }

    let mut line = redact_secrets(Value::Object(fields).to_string());
    // Remove the closing brace, so that the writer can append more fields.
    line.pop();
    line
}

pub(super) fn truncate_field(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// Redacts refresh tokens, API keys and client secrets in `text`. A caller may have put one into a
/// logged field by mistake.
pub(super) fn redact_secrets(mut text: String) -> String {
    for prefix in SECRET_PREFIXES {
        let mut offset = 0;
        while let Some(prefix_offset) = text[offset..].find(prefix) {
            offset += prefix_offset + prefix.len();
            let is_secret_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
            let secret_len = text[offset..].bytes().take_while(is_secret_byte).count();
            if secret_len >= SECRET_BYTES_MIN {
                text.replace_range(offset..offset + secret_len, "…");
            }
        }
    }
    text
}

/// Formats a time as RFC 3339, in UTC.
fn format_timestamp(time: UnixMs) -> String {
    let time = i64::try_from(time.0).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn timestamps_are_formatted_as_rfc_3339() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_800_000_000_000, "2027-01-15T08:00:00.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(format_timestamp(UnixMs(ms)), text);
        }
    }

    #[test]
    fn secrets_that_a_caller_put_into_logged_fields_are_redacted() {
        let actor = Actor::default();
        let secret = "aB3-_".repeat(9);
        let tenant = format!("jkey_{secret}");
        let request = json!({ "client": format!("jrt_{secret}"), "subject": "jsec_admin" });
        let message = format!("no tenant jsec_{secret}: create it");
        let event = AuditEvent::new(
            &actor,
            "redis",
            AuditOutcome::Failure { reason: "", message: &message },
        );
        let event = AuditEvent { tenant: Some(&tenant), request: Some(&request), ..event };

        let parsed: Value =
            serde_json::from_str(&(format_line(&event, UnixMs(1), None) + "}")).expect("JSON");
        assert_eq!(parsed["jeton.tenant"], "jkey_…");
        assert_eq!(parsed["event.reason"], "no tenant jsec_…: create it");
        assert_eq!(parsed["jeton.request"], json!({ "client": "jrt_…", "subject": "jsec_admin" }));
    }

    #[test]
    fn caller_input_is_escaped_and_limited_in_size() {
        let from = "[::ffff:10.0.0.9]:55".parse().ok();
        let actor = Actor { name: Some("o\"ps\n{".into()), from, trace: None };
        let request = json!({ "reason": "\"}\n{\"event.outcome\":\"success\"" });
        let outcome = AuditOutcome::Failure { reason: "NOT_FOUND", message: "a\u{1b}[31m\nb" };
        let event =
            AuditEvent { request: Some(&request), ..AuditEvent::new(&actor, "SetTenant", outcome) };

        let line = format_line(&event, UnixMs(1), Some(3)) + "}";
        assert!(!line.contains(['\n', '\u{1b}']), "{line}");
        let parsed: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!(parsed["user.name"], "o\"ps\n{");
        assert_eq!(parsed["source.ip"], "10.0.0.9");
        assert_eq!(parsed["event.outcome"], "failure");
        assert_eq!(parsed["jeton.request"], request);

        let oversized_json = json!({ "reason": "é".repeat(10_000) });
        let line = super::format_line(
            &AuditEvent { request: Some(&oversized_json), ..event },
            UnixMs(1),
            None,
        );
        assert!(line.len() < 1_000, "{line}");
    }
}
