//! Parses W3C Trace Context from the `traceparent` header, or from the field of a pipelined
//! operation. The audit log and the logs of slow and failed calls contain the trace id, so that
//! callers can search for it.

use std::fmt;
use std::time::Duration;

use jeton_core::text::hex;
use jeton_wire::Failure;
use jeton_wire::operation::OperationKind;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Code;
use tonic::codegen::http::HeaderMap;

/// A traced call that takes longer than this is logged as slow.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(1);
/// Rate limit for logging slow and failed calls. Without it, a cluster that has no leader would
/// flood the log with thousands of failures.
const LOG_LINES_PER_SECOND_MAX: u32 = 10;
/// The `sampled` bit in the flags of `traceparent`.
const SAMPLED_FLAG: u8 = 0x01;

/// The trace context of a call. It displays as the trace id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Trace {
    id: [u8; 16],
    /// The id of the caller's span, which is the parent of this node's span.
    pub(crate) parent: [u8; 8],
    /// Whether the caller records the trace.
    pub(crate) is_sampled: bool,
}

impl Trace {
    /// Reads the trace context from request headers. Ignores an invalid one, as the standard
    /// requires.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::parse(headers.get("traceparent")?.to_str().ok()?)
    }

    /// Parses the value of a `traceparent` header: `version-traceid-parentid-flags`, all in
    /// lowercase hexadecimal. Returns `None` if it is invalid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let version = parts.next()?;
        let id = parts.next()?;
        let parent = parts.next()?;
        let flags = parts.next()?;

        let is_hex = |part: &str, len| {
            part.len() == len && part.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'))
        };
        let is_valid_version = is_hex(version, 2) && version != "ff";
        // Version `00` of `traceparent` has exactly four fields. Later versions may append more.
        let has_valid_end = version != "00" || parts.next().is_none();
        let is_valid = is_hex(id, 32)
            && is_hex(parent, 16)
            && is_hex(flags, 2)
            && is_valid_version
            && has_valid_end;
        if !is_valid {
            return None;
        }

        // The standard forbids a trace id or parent id of all zeros.
        let id = hex::decode_array(id).filter(|id| *id != [0; 16])?;
        let parent = hex::decode_array(parent).filter(|parent: &[u8; 8]| *parent != [0; 8])?;
        let is_sampled = hex::decode_array(flags)
            .is_some_and(|[flags]: [u8; 1]| flags & SAMPLED_FLAG == SAMPLED_FLAG);
        Some(Self { id, parent, is_sampled })
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.id))
    }
}

/// Logs a traced call that was slow or failed with a server error.
pub(crate) fn log_if_slow_or_failed(
    trace_id: Trace,
    kind: OperationKind,
    elapsed: Duration,
    failure: Option<&Failure>,
) {
    let server_errors = [Code::Unavailable, Code::DeadlineExceeded, Code::Internal, Code::Unknown];
    let failure = failure.filter(|failure| server_errors.contains(&failure.code));
    // These operations wait by design, so they never count as slow.
    let is_blocking = matches!(kind, OperationKind::Acquire | OperationKind::Await);
    let is_slow = elapsed >= SLOW_CALL_THRESHOLD && !is_blocking;
    let is_noteworthy = is_slow || failure.is_some();
    if !is_noteworthy || !may_log() {
        return;
    }

    let operation = kind.label();
    let took_ms = elapsed.as_millis() as u64;
    match failure {
        Some(Failure { reason, .. }) => {
            tracing::warn!(%trace_id, operation, took_ms, %reason, "a call failed");
        }
        None => tracing::warn!(%trace_id, operation, took_ms, "a call was slow"),
    }
}

/// The current one-second window of the rate limit on log lines.
struct RateWindow {
    started_at: Option<Instant>,
    line_count: u32,
}

/// Returns whether the rate limit allows another log line.
fn may_log() -> bool {
    static RATE_WINDOW: Mutex<RateWindow> =
        Mutex::new(RateWindow { started_at: None, line_count: 0 });
    let mut window = RATE_WINDOW.lock();
    let now = Instant::now();
    if window.started_at.is_none_or(|start| now.duration_since(start) >= Duration::from_secs(1)) {
        *window = RateWindow { started_at: Some(now), line_count: 0 };
    }

    window.line_count += 1;
    window.line_count <= LOG_LINES_PER_SECOND_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_traceparent_is_ignored() {
        let trace_id = |text: &str| Trace::parse(text).map(|id| id.to_string());
        let id = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(trace_id(&format!("00-{id}-00f067aa0ba902b7-01")).as_deref(), Some(id));
        assert_eq!(trace_id(&format!("01-{id}-00f067aa0ba902b7-01-more")).as_deref(), Some(id));

        for invalid in [
            String::new(),
            id.to_owned(),
            format!("00-{id}-0000000000000000-01"),
            format!("00-{id}-00f067aa0ba902b7"),
            format!("00-{id}-00f067aa0ba902b7-01-more"),
            format!("ff-{id}-00f067aa0ba902b7-01"),
            format!("00-{}-00f067aa0ba902b7-01", id.to_uppercase()),
            format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            format!("00-{}-00f067aa0ba902b7-01", &id[1..]),
        ] {
            assert_eq!(trace_id(&invalid), None, "{invalid}");
        }
    }
}
