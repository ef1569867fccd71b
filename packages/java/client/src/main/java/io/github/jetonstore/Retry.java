package io.github.jetonstore;

import io.github.jetonstore.Transport.Reply;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Decides after each attempt whether to repeat a call, and what to throw in the end.
 *
 * <table>
 * <caption>What follows an attempt</caption>
 * <tr><th>it gave</th><th>repeat?</th><th>may it have had an effect?</th></tr>
 * <tr><td>it never left, or the cluster says that it had none</td><td>yes</td><td>no</td></tr>
 * <tr><td>a broken connection, or silence</td><td>yes, under its name</td><td>yes</td></tr>
 * <tr><td>503, 504, overload</td><td>the same</td><td>yes</td></tr>
 * <tr><td>the limit of rotations</td><td>if an earlier attempt may have had an effect</td><td></td></tr>
 * <tr><td>anything else</td><td>no</td><td>as before; yes after 500</td></tr>
 * </table>
 *
 * <p>Once an attempt may have had an effect, only an answer settles it. Pauses are random below a
 * bound that doubles, so that the clients of a failed node don't return together.
 */
final class Retry {
  /** How often a call goes directly to the leader that a failure names. */
  private static final int HOPS_MAX = 3;

  private static final long BACKOFF_FIRST_MS = 10;
  private static final long BACKOFF_MAX_MS = 200;

  private final boolean isRead;
  private int attempts;
  // Attempts that took all their time.
  private int timeouts;
  private long endsAt;
  private int hops;
  private boolean isUnderWay;
  private boolean reached;
  private boolean unknown;
  private String said = "";

  Retry(boolean isRead) {
    this.isRead = isRead;
  }

  /**
   * Begins an attempt. Returns how long it may take. Only after attempts that took all their time
   * it gets more: after quick failures a silent node must not get the time in which another one
   * would answer.
   */
  long begin(long paceMs) {
    attempts++;
    isUnderWay = true;
    long limitMs = paceMs << Math.min(timeouts, 10);
    endsAt = MonotonicClock.now() + limitMs;
    return limitMs;
  }

  /**
   * How long to wait before the next attempt, now that one has ended.
   *
   * @param leader whether the failure named a leader that can be reached
   * @throws JetonException if no further attempt helps, or fits into the time that is left
   */
  long pause(Reply failure, boolean leader, long leftMs) {
    isUnderWay = false;
    String reason = failure.body().text("reason");
    String why = failure.body().text("detail");
    boolean notExecuted = failure.body().flag("notExecuted");
    // A node reports that the time is over a little before the attempt has to end.
    boolean late = failure.status() == 504;
    timeouts += late || MonotonicClock.now() >= endsAt ? 1 : 0;
    reached |= !reason.equals(Reply.LOST) || !notExecuted;
    boolean limited = reason.equals("RATE_LIMITED");
    boolean overloaded = failure.status() == 429 && !limited;
    boolean passing = failure.status() >= 502;
    boolean effective = passing || overloaded || failure.status() == 500;
    unknown |= effective && !notExecuted && !isRead;
    if (!passing && !overloaded && !(limited && unknown)) {
      throw error(failure, reason, why, failure.status() == 429);
    }
    // The time that it names is for callers who ask the same node again.
    boolean isHop = passing && leader && hops++ < HOPS_MAX;
    long pauseMs =
        !isHop ? failure.body().number("retryAfterMs") + random() : hops == 1 ? 0 : random();
    if (pauseMs >= leftMs) {
      throw givenUp(failure, reason, why);
    }
    said = reason.equals(Reply.LOST) ? said : why;
    return pauseMs;
  }

  /** The error of a call that ends before it is answered. */
  JetonException ended(String reason, String why) {
    // An attempt without a reply may have reached a node.
    unknown |= isUnderWay && !isRead;
    return new JetonException(reason, why + hint(), false, !unknown);
  }

  private long random() {
    long bound = Math.min(BACKOFF_FIRST_MS << Math.min(attempts - 1, 10), BACKOFF_MAX_MS);
    return ThreadLocalRandom.current().nextLong(bound + 1);
  }

  private JetonException givenUp(Reply last, String reason, String why) {
    if (!reached) {
      return error(last, reason, "no node can be reached: " + why, true);
    }
    String before = said.isEmpty() || said.equals(why) ? "" : "; before it: " + said;
    String count = attempts == 1 ? "1 attempt" : attempts + " attempts";
    String cause = last.status() == 429 ? reason : "DEADLINE_EXCEEDED";
    return error(last, cause, "no answer after " + count + ": " + why + before, true);
  }

  private JetonException error(Reply last, String reason, String why, boolean retriable) {
    return new JetonException(reason, why + hint(), retriable, !unknown, last.body());
  }

  private String hint() {
    String hint = "; whether it had an effect is unknown: repeat it with the same request id";
    return unknown ? hint : "";
  }
}
