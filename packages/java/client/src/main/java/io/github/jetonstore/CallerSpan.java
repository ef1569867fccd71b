package io.github.jetonstore;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import java.net.http.HttpRequest;

/** The caller's current span, which becomes the parent of the node's spans. */
final class CallerSpan {
  /** Programs need not have OpenTelemetry's API. */
  private static final boolean IS_KNOWN = isKnown();

  private CallerSpan() {}

  /** Names the span in a request, if there is one. */
  static void addTo(HttpRequest.Builder request) {
    if (IS_KNOWN && Span.current().getSpanContext().isValid()) {
      SpanContext span = Span.current().getSpanContext();
      String ids = span.getTraceId() + "-" + span.getSpanId();
      request.header("traceparent", "00-" + ids + "-" + span.getTraceFlags().asHex());
    }
  }

  private static boolean isKnown() {
    try {
      return Span.current() != null;
    } catch (LinkageError e) {
      return false;
    }
  }
}
