package io.github.jetonstore.spring;

import io.github.jetonstore.JetonException;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.Tenant;
import jakarta.servlet.ServletRequest;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * Marks a spent refresh token in the cluster as undelivered if its successor never reached the
 * OAuth client. The client will retry with the spent token. Without the mark, a retry after the
 * grace period would count as theft.
 */
final class UndeliveredTokens {
  private static final String ON_FAILURE_ATTRIBUTE = UndeliveredTokens.class.getName();
  private static final Duration MARK_TIMEOUT = Duration.ofMinutes(10);
  private static final int RETRY_INTERVAL_S = 1;
  private static final int PENDING_MAX = 1000;

  private final Tenant tenant;
  private final Set<String> pending = ConcurrentHashMap.newKeySet();
  private final ScheduledThreadPoolExecutor sender =
      new ScheduledThreadPoolExecutor(0, UndeliveredTokens::newDaemon);

  UndeliveredTokens(Tenant tenant) {
    this.tenant = tenant;
  }

  /** Marks a spent token as undelivered, in the background and with retries. */
  void mark(String spent) {
    if (pending.size() < PENDING_MAX && pending.add(spent)) {
      long deadlineNs = System.nanoTime() + MARK_TIMEOUT.toNanos();
      sender.execute(() -> send(spent, deadlineNs));
    }
  }

  /**
   * Remembers a token that the current request has spent, so that the token is marked as
   * undelivered if the request fails later.
   */
  void markIfRequestFails(String spent) {
    Runnable onFailure = () -> mark(spent);
    CurrentRequest.get()
        .ifPresent(request -> request.setAttribute(ON_FAILURE_ATTRIBUTE, onFailure));
  }

  /**
   * Marks the token that a failed request has spent as undelivered. Returns whether the request has
   * spent a token.
   */
  static boolean markSpentBy(ServletRequest failed) {
    if (failed.getAttribute(ON_FAILURE_ATTRIBUTE) instanceof Runnable onFailure) {
      onFailure.run();
      return true;
    }
    return false;
  }

  /** Sends a token's mark now, if one is pending. Throws if the cluster doesn't respond. */
  void flush(String spent) {
    if (pending.contains(spent)) {
      tenant.tokens().markUndelivered(OpaqueToken.of(spent));
      pending.remove(spent);
    }
  }

  private void send(String spent, long deadlineNs) {
    try {
      if (System.nanoTime() - deadlineNs < 0) {
        flush(spent);
      }
    } catch (JetonException e) {
      if (e.retriable()) {
        sender.schedule(() -> send(spent, deadlineNs), RETRY_INTERVAL_S, TimeUnit.SECONDS);
        return;
      }
    }
    pending.remove(spent);
  }

  private static Thread newDaemon(Runnable task) {
    Thread thread = new Thread(task, "jeton-undelivered-tokens");
    thread.setDaemon(true);
    return thread;
  }
}
