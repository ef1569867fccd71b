package io.github.jetonstore;

import io.github.jetonstore.Transport.Reply;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Decides after each failed attempt whether to retry, and which exception to throw otherwise.
 *
 * <ul>
 *   <li>A request that was not sent or not executed had no effect, and is retried.
 *   <li>After a broken connection, a timeout, 503, 504 or overload, the outcome is unknown. The
 *       request is retried under the same id.
 *   <li>A rate-limited rotation is retried only if an earlier outcome is unknown.
 *   <li>Other failures are final. Status 500 leaves the outcome unknown.
 * </ul>
 *
 * <p>Only a successful response resolves an unknown outcome. The backoff is exponential with
 * jitter, so that the clients of a failed node don't retry together.
 */
final class Retry {
  /** The maximum number of leader redirects that a call follows. */
  private static final int REDIRECTS_MAX = 3;

  private static final long BACKOFF_FIRST_MS = 10;
  private static final long BACKOFF_MAX_MS = 200;

  private final boolean isRead;
  private int attempts;
  // The number of attempts that timed out.
  private int timeouts;
  private long attemptDeadline;
  private int redirects;
  private boolean isInFlight;
  private boolean hasReachedNode;
  private boolean isOutcomeUnknown;
  private String previousDetail = "";

  Retry(boolean isRead) {
    this.isRead = isRead;
  }

  /**
   * Starts an attempt, and returns its timeout. The timeout doubles for each earlier attempt that
   * timed out. Other failures leave the timeout unchanged: if they raised it too, a single attempt
   * at an unresponsive node could use up the call's remaining time.
   */
  long begin(long baseTimeoutMs) {
    attempts++;
    isInFlight = true;
    long limitMs = baseTimeoutMs << Math.min(timeouts, 10);
    attemptDeadline = MonotonicClock.now() + limitMs;
    return limitMs;
  }

  /**
   * Records a failed attempt, and returns the backoff in milliseconds.
   *
   * @param leader whether the failure named a leader that can be reached
   * @throws JetonException if the failure is final, or no retry fits before the deadline
   */
  long backoffMs(Reply failure, boolean leader, long leftMs) {
    isInFlight = false;
    String reason = failure.body().text("reason");
    String detail = failure.body().text("detail");
    boolean notExecuted = failure.body().flag("notExecuted");

    // Status 504 counts as a timeout, because nodes send it just before the attempt's deadline.
    boolean isTimeout = failure.status() == 504;
    timeouts += isTimeout || MonotonicClock.now() >= attemptDeadline ? 1 : 0;
    hasReachedNode |= !reason.equals(Reply.UNREACHABLE) || !notExecuted;
    boolean isRateLimited = reason.equals("RATE_LIMITED");
    boolean overloaded = failure.status() == 429 && !isRateLimited;
    boolean isTransient = failure.status() >= 502;
    boolean mayHaveExecuted = isTransient || overloaded || failure.status() == 500;
    isOutcomeUnknown |= mayHaveExecuted && !notExecuted && !isRead;
    if (!isTransient && !overloaded && !(isRateLimited && isOutcomeUnknown)) {
      throw error(failure, reason, detail, failure.status() == 429);
    }

    // When following a redirect to the leader, ignore retryAfterMs, which applies only to the node
    // that sent it. The first redirect is followed without any backoff.
    boolean isRedirect = isTransient && leader && redirects++ < REDIRECTS_MAX;
    long delayMs =
        !isRedirect
            ? failure.body().number("retryAfterMs") + jitteredBackoffMs()
            : redirects == 1 ? 0 : jitteredBackoffMs();
    if (delayMs >= leftMs) {
      throw deadlineError(failure, reason, detail);
    }
    previousDetail = reason.equals(Reply.UNREACHABLE) ? previousDetail : detail;
    return delayMs;
  }

  /** Returns the exception for a call that is cancelled before its response arrives. */
  JetonException cancellationError(String reason, String detail) {
    // A write that is still in flight may have reached a node, so it is unknown whether the write
    // took effect.
    isOutcomeUnknown |= isInFlight && !isRead;
    return new JetonException(reason, detail + unknownOutcomeHint(), false, !isOutcomeUnknown);
  }

  private long jitteredBackoffMs() {
    long bound = Math.min(BACKOFF_FIRST_MS << Math.min(attempts - 1, 10), BACKOFF_MAX_MS);
    return ThreadLocalRandom.current().nextLong(bound + 1);
  }

  private JetonException deadlineError(Reply last, String reason, String detail) {
    if (!hasReachedNode) {
      return error(last, reason, "no node can be reached: " + detail, true);
    }
    String before =
        previousDetail.isEmpty() || previousDetail.equals(detail)
            ? ""
            : "; previous error: " + previousDetail;
    String count = attempts == 1 ? "1 attempt" : attempts + " attempts";
    String cause = last.status() == 429 ? reason : "DEADLINE_EXCEEDED";
    return error(last, cause, "no response after " + count + ": " + detail + before, true);
  }

  private JetonException error(Reply last, String reason, String detail, boolean retriable) {
    return new JetonException(
        reason, detail + unknownOutcomeHint(), retriable, !isOutcomeUnknown, last.body());
  }

  private String unknownOutcomeHint() {
    String hint = "; whether it had an effect is unknown: repeat it with the same request id";
    return isOutcomeUnknown ? hint : "";
  }
}
