package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.List;
import java.util.Optional;

/**
 * Thrown when a call fails without a usable response. A refusal by the cluster is returned as an
 * {@link Answer} instead.
 */
public class JetonException extends RuntimeException {
  private static final long serialVersionUID = 1L;

  private final String reason;
  private final boolean retriable;
  private final boolean outcomeKnown;
  private final long retryAfterMs;
  private final transient JsonObject problem;

  JetonException(String reason, String message, boolean retriable, boolean outcomeKnown) {
    this(reason, message, retriable, outcomeKnown, new JsonObject());
  }

  /** Creates an exception from a node's problem details (RFC 9457). */
  JetonException(
      String reason, String message, boolean retriable, boolean outcomeKnown, JsonObject problem) {
    super(message);
    this.reason = reason;
    this.retriable = retriable;
    this.outcomeKnown = outcomeKnown;
    this.retryAfterMs = problem.number("retryAfterMs");
    this.problem = problem;
  }

  /** Wraps a failure with another reason and message. */
  JetonException(String reason, String message, JetonException cause) {
    this(reason, message, cause.retriable, cause.outcomeKnown, cause.problem);
    initCause(cause);
  }

  /** Reports a response that violates the protocol, because of a bug or incompatible releases. */
  static JetonException malformed(String detail) {
    String message = "the response violates the protocol: " + detail;
    return new JetonException("MALFORMED_RESPONSE", message, false, false);
  }

  /** Reports a value that was sealed with another secret, or by a newer release. */
  static JetonException unreadable(String detail) {
    return new JetonException("SEAL_UNREADABLE", detail, false, true);
  }

  /**
   * {@return the machine-readable reason} It is one of the failures listed in the manual, or {@code
   * UNREACHABLE}, {@code ABORTED} (the thread was interrupted), {@code CLOSED}, {@code LEASE_LOST},
   * {@code REFRESH_FAILED}, {@code SEAL_UNREADABLE} or {@code MALFORMED_RESPONSE}.
   */
  public String reason() {
    return reason;
  }

  /** {@return whether the same call may succeed later} */
  public boolean retriable() {
    return retriable;
  }

  /**
   * {@return whether the call is known to have had no effect} If false, it may have taken effect or
   * may still do so: retry it with the same {@linkplain Tenant#withRequestId request id}.
   */
  public boolean outcomeKnown() {
    return outcomeKnown;
  }

  /** {@return the delay before a retry, if the cluster suggested one} */
  public Optional<Duration> retryAfter() {
    return Optional.of(Duration.ofMillis(retryAfterMs)).filter(wait -> !wait.isZero());
  }

  /**
   * Returns whether the request failed because an older node doesn't know the field {@code name}.
   */
  boolean isAboutUnknownField(String name) {
    return reason.equals("UNDECODABLE_MESSAGE")
        && getMessage().contains("unrecognized field name '" + name + "'");
  }

  /** {@return the invalid fields of the request, if any} */
  public List<Violation> violations() {
    List<JsonObject> fields = problem == null ? List.of() : problem.objects("violations");
    return fields.stream()
        .map(violation -> new Violation(violation.text("field"), violation.text("description")))
        .toList();
  }

  /**
   * An invalid field of a request.
   *
   * @param field its path in the request
   * @param problem what was wrong, and what to do
   */
  public record Violation(String field, String problem) {}
}
