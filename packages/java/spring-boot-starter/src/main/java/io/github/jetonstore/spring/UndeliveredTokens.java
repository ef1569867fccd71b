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
 * Tells the cluster about rotations whose successor never reached the OAuth client. Without that
 * mark, the client's retry would count as theft after the grace period.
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

  /** Sends the mark for a spent token in the background, with retries. */
  void mark(String spent) {
    if (pending.size() < PENDING_MAX && pending.add(spent)) {
      long deadlineNs = System.nanoTime() + MARK_TIMEOUT.toNanos();
      sender.execute(() -> send(spent, deadlineNs));
    }
  }

  /** Marks a token that the current request has spent, in case that request fails later. */
  void markIfRequestFails(String spent) {
    Runnable onFailure = () -> mark(spent);
    CurrentRequest.get()
        .ifPresent(request -> request.setAttribute(ON_FAILURE_ATTRIBUTE, onFailure));
  }

  /** Marks the token that a failed request has spent. Returns whether there was one. */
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
