/** The caller's current span, which becomes the parent of the node's spans. */

/** The global registry of `@opentelemetry/api` 1.x. */
interface Api {
  readonly context?: { active(): { getValue(key: symbol): unknown } };
}

interface Span {
  spanContext(): { traceId: string; spanId: string; traceFlags: number };
}

const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const NO_TRACE = /^0*$/;

/**
 * Returns the active span as a `traceparent` header, or an empty string. It reads the global registry, so
 * OpenTelemetry is not a dependency.
 */
export function currentTraceparent(): string {
  const api = (globalThis as { [API]?: Api })[API];
  const span = api?.context?.active().getValue(SPAN) as Span | undefined;
  if (span === undefined) {
    return "";
  }
  const { traceId, spanId, traceFlags } = span.spanContext();
  return NO_TRACE.test(traceId) ? "" : `00-${traceId}-${spanId}-0${String(traceFlags & 1)}`;
}
