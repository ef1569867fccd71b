//! The caller's current span, which becomes the parent of the node's spans.

#[cfg(feature = "opentelemetry")]
use opentelemetry::trace::{TraceContextExt as _, TraceFlags};

/// Returns the `traceparent` header of the current span, or an empty string if there is no span.
#[cfg(feature = "opentelemetry")]
pub(crate) fn current_traceparent() -> String {
    opentelemetry::Context::map_current(|context| {
        let span = context.span();
        let span = span.span_context();
        if !span.is_valid() {
            return String::new();
        }
        let flags = span.trace_flags() & TraceFlags::SAMPLED;
        // W3C Trace Context: version (00), trace id, parent span id, flags.
        format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id())
    })
}

/// Returns an empty `traceparent`, because the `opentelemetry` feature is off.
#[cfg(not(feature = "opentelemetry"))]
pub(crate) const fn current_traceparent() -> String {
    String::new()
}
