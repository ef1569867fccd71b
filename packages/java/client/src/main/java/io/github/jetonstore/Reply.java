package io.github.jetonstore;

import io.github.jetonstore.JetonException.Violation;
import io.github.jetonstore.json.JsonObject;
import java.util.List;

/** What one attempt at a call gave. */
sealed interface Reply {
  /** The node's answer. */
  record Answered(JsonObject answer) implements Reply {}

  /**
   * The node reported a failure, or there was no answer.
   *
   * @param status of HTTP
   * @param leader client address of the leader, if that is another node and this one knows it.
   *     Empty: unknown
   */
  record Failed(
      int status,
      String reason,
      String message,
      boolean notExecuted,
      long retryAfterMs,
      List<Violation> violations,
      String leader)
      implements Reply {

    /** The reason if no node has responded. */
    static final String LOST = "UNREACHABLE";

    /** There was no answer. That counts as a node that can't serve. */
    static Failed lost(String why, boolean mayHaveArrived) {
      return new Failed(503, LOST, why, !mayHaveArrived, 0, List.of(), "");
    }

    /** Reads a problem (RFC 9457). */
    static Failed of(int status, JsonObject problem) {
      List<Violation> violations =
          problem.objects("violations").stream()
              .map(field -> new Violation(field.text("field"), field.text("description")))
              .toList();
      return new Failed(
          status,
          problem.text("reason"),
          problem.text("detail"),
          problem.flag("notExecuted"),
          problem.number("retryAfterMs"),
          violations,
          problem.object("metadata").text("leader"));
    }
  }
}
