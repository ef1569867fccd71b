package io.github.jetonstore;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import java.net.http.HttpRequest;

/** Propagates the caller's OpenTelemetry span, which becomes the parent of the node's spans. */
final class CallerSpan {
  /** Whether the optional OpenTelemetry API is on the class path. */
  private static final boolean HAS_OPEN_TELEMETRY = hasOpenTelemetry();

  private CallerSpan() {}

  /** Adds a {@code traceparent} header if there is a current span. */
  static void addTo(HttpRequest.Builder request) {
    if (HAS_OPEN_TELEMETRY && Span.current().getSpanContext().isValid()) {
      SpanContext span = Span.current().getSpanContext();
      String ids = span.getTraceId() + "-" + span.getSpanId();
      request.header("traceparent", "00-" + ids + "-" + span.getTraceFlags().asHex());
    }
  }

  private static boolean hasOpenTelemetry() {
    try {
      return Span.current() != null;
    } catch (LinkageError e) {
      return false;
    }
  }
}
