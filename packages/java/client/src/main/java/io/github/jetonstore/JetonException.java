package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.List;
import java.util.Optional;

/**
 * A call that got no usable answer. If the cluster refuses a call, that is an {@link Answer}
 * instead.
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

  /** With the details of a node's problem (RFC 9457). */
  JetonException(
      String reason, String message, boolean retriable, boolean outcomeKnown, JsonObject problem) {
    super(message);
    this.reason = reason;
    this.retriable = retriable;
    this.outcomeKnown = outcomeKnown;
    this.retryAfterMs = problem.number("retryAfterMs");
    this.problem = problem;
  }

  /** The same failure in other words. */
  JetonException(String reason, String message, JetonException cause) {
    this(reason, message, cause.retriable, cause.outcomeKnown, cause.problem);
    initCause(cause);
  }

  /** The answer makes no sense: a bug, or versions that don't fit. */
  static JetonException malformed(String what) {
    String message = "the answer breaks the protocol: " + what;
    return new JetonException("MALFORMED_RESPONSE", message, false, false);
  }

  /** The store has something that was sealed under another secret, or by a newer release. */
  static JetonException unreadable(String what) {
    return new JetonException("SEAL_UNREADABLE", what, false, true);
  }

  /**
   * Why, for programs: a reason of the manual's list of failures, or {@code UNREACHABLE}, {@code
   * ABORTED} (the thread was interrupted), {@code CLOSED}, {@code LEASE_LOST}, {@code
   * REFRESH_FAILED}, {@code SEAL_UNREADABLE} or {@code MALFORMED_RESPONSE}.
   */
  public String reason() {
    return reason;
  }

  /** Whether the same call may succeed later. */
  public boolean retriable() {
    return retriable;
  }

  /**
   * {@code true}: the call had no effect. {@code false}: it may have one, or still get one. Repeat
   * it with the same {@link Tenant#withRequestId request id} then.
   */
  public boolean outcomeKnown() {
    return outcomeKnown;
  }

  /** When to retry, if the cluster named a time. */
  public Optional<Duration> retryAfter() {
    return Optional.of(Duration.ofMillis(retryAfterMs)).filter(wait -> !wait.isZero());
  }

  /** Whether a node of an older release has rejected the request because it has this field. */
  boolean isAboutUnknownField(String name) {
    return reason.equals("UNDECODABLE_MESSAGE")
        && getMessage().contains("unrecognized field name '" + name + "'");
  }

  /** Which fields were wrong. */
  public List<Violation> violations() {
    List<JsonObject> fields = problem == null ? List.of() : problem.objects("violations");
    return fields.stream()
        .map(it -> new Violation(it.text("field"), it.text("description")))
        .toList();
  }

  /**
   * A field that was wrong.
   *
   * @param field its path in the request
   * @param problem what was wrong, and what to do
   */
  public record Violation(String field, String problem) {}
}
