package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/**
 * A lock that this process holds. The client renews it until you release it, and knows that it is
 * lost before another caller can get it:
 *
 * <pre>
 * sent ─────────────── ttl × (1 − 2ε) ──────────▶ own deadline: it counts as lost
 *   └─▶ cluster: granted or renewed ────────── ttl ─────────▶ another caller may get it
 * </pre>
 *
 * <p>The holder counts from when it <em>sent</em> the request, by its own monotonic clock.
 */
public final class Lease implements AutoCloseable {
  /** The error of two monotonic clocks' rates, the holder's and the leader's. */
  private static final double RATE_ERRORS = 0.04;

  /**
   * Timers stop while the machine is suspended: the end is noticed after this time at the latest.
   */
  private static final long LOOK_EVERY_MS = 1_000;

  private final Scope scope;
  private final String lock;
  private final String holder;
  private final long fence;
  private final long ttlMs;
  private final List<Runnable> listeners = new ArrayList<>();
  private long until;
  private long dueAt;
  private boolean ended;

  Lease(Scope scope, String lock, String holder, long fence, long ttlMs, long sentAt) {
    this.scope = scope;
    this.lock = lock;
    this.holder = holder;
    this.fence = fence;
    this.ttlMs = ttlMs;
    renewed(sentAt);
  }

  /** The lock's name. */
  public String lock() {
    return lock;
  }

  /**
   * Larger than that of any earlier grant of this lock. Send it to whatever the lock guards, which
   * should refuse smaller ones than it has seen: a process that was paused may act too late.
   */
  public long fence() {
    return fence;
  }

  /** How long it lasts if nothing renews it. Zero: it was lost or released. */
  public synchronized Duration remaining() {
    return ended ? Duration.ZERO : Duration.ofMillis(Math.max(0, until - MonotonicClock.now()));
  }

  /** Whether this process still holds the lock. */
  public boolean isHeld() {
    return !remaining().isZero();
  }

  /**
   * Call it before each thing that must not happen twice.
   *
   * @throws JetonException with the reason {@code LEASE_LOST} if another caller may hold the lock
   */
  public void check() {
    if (!isHeld()) {
      String message = "the lease of " + lock + " has ended: another caller may hold the lock";
      throw new JetonException("LEASE_LOST", message, false, false);
    }
  }

  /**
   * Runs a task if the lease is lost before it is released, such as {@code
   * Thread.currentThread()::interrupt}.
   */
  public void onLost(Runnable task) {
    synchronized (this) {
      if (!ended) {
        listeners.add(task);
        return;
      }
    }
    task.run();
  }

  /** Releases the lock. Returns whether the lease had lasted until then. */
  public boolean release() {
    // From here on nobody may act on it, however long the call takes.
    if (!end()) {
      return false;
    }
    JsonObject request = new JsonObject().put("lease", name());
    Answer<Done> answer;
    try {
      answer = scope.change("LockService/Release", request, json -> Done.DONE);
    } catch (JetonException e) {
      if (e.reason().equals("ABORTED")) {
        // This thread can't make calls. Others may be waiting for the lock.
        scope.caller().run(() -> scope.change("LockService/Release", request, Duration.ZERO));
      }
      throw e;
    }
    if (answer instanceof Answer.Refused<Done> no && no.refusal().code() != Refusal.Code.LOST) {
      throw new RefusedException(no.refusal());
    }
    return answer instanceof Answer.Accepted<Done>;
  }

  /** Releases the lock if the cluster can be reached. Otherwise it ends by itself. */
  @Override
  public void close() {
    try {
      release();
    } catch (JetonException e) {
      // It ends by itself.
    }
  }

  JsonObject name() {
    return new JsonObject().put("lock", lock).put("holder", holder).put("fence", fence);
  }

  /** Renews it when a third of its time has passed, for as long as it is held. */
  void keep() {
    long now = MonotonicClock.now();
    long next;
    synchronized (this) {
      if (ended) {
        return;
      }
      next = Math.min(dueAt, until) - now;
    }
    if (next > 0) {
      scope.caller().later(Math.min(next, LOOK_EVERY_MS), this::keep);
    } else if (!isHeld() || !renew(now)) {
      lose();
    } else {
      keep();
    }
  }

  /** Returns whether it is not lost. */
  private boolean renew(long sentAt) {
    try {
      Duration left = remaining().plusMillis(1);
      if (!Locks.renew(scope.withTimeout(left), name())) {
        return false;
      }
      renewed(sentAt);
    } catch (JetonException e) {
      // It is still held, and there may be time to try again.
      synchronized (this) {
        dueAt = MonotonicClock.now() + Math.max(1, ttlMs / 30);
      }
    }
    return true;
  }

  private synchronized void renewed(long sentAt) {
    until = Math.max(until, sentAt + (long) (ttlMs * (1 - RATE_ERRORS)));
    dueAt = sentAt + ttlMs / 3;
  }

  private void lose() {
    List<Runnable> notified;
    synchronized (this) {
      notified = ended ? List.of() : List.copyOf(listeners);
      ended = true;
    }
    notified.forEach(Runnable::run);
  }

  /** Returns whether it was held until now. */
  private synchronized boolean end() {
    boolean wasHeld = isHeld();
    ended = true;
    return wasHeld;
  }
}
