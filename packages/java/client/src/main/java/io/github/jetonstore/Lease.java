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

  /** Its lock, holder and fence. */
  final JsonObject name;

  private final Scope scope;
  private final long ttlMs;
  private final List<Runnable> listeners = new ArrayList<>();
  private long until;
  private long dueAt;
  private boolean ended;

  Lease(Scope scope, NewLease wanted, long fence, long ttlMs, long sentAt) {
    this.scope = scope;
    this.name = new JsonObject().put("lock", wanted.json().text("lock"));
    name.put("holder", wanted.json().text("holder")).put("fence", fence);
    this.ttlMs = ttlMs;
    renewed(sentAt);
  }

  /** The lock's name. */
  public String lock() {
    return name.text("lock");
  }

  /**
   * Larger than that of any earlier grant of this lock. Send it to whatever the lock guards, which
   * should refuse smaller ones than it has seen: a process that was paused may act too late.
   */
  public long fence() {
    return name.number("fence");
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
      String message = "the lease of " + lock() + " has ended: another caller may hold the lock";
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
    boolean wasHeld = isHeld();
    if (!end() || !wasHeld) {
      return false;
    }
    JsonObject request = new JsonObject().put("lease", name);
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
    return !answer.isRefusedWith(Refusal.Code.LOST) && answer.orElseThrow() == Done.DONE;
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

  /** The work is done: a later loss must not interrupt what its thread does next. */
  synchronized void forgetListeners() {
    if (!ended) {
      listeners.clear();
    }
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
      scope.caller().laterAlways(Math.min(next, LOOK_EVERY_MS), this::keep);
    } else if (isHeld() && renew(now)) {
      keep();
    } else if (end()) {
      listeners.forEach(Runnable::run);
    }
  }

  /** Returns whether it is not lost. */
  private boolean renew(long sentAt) {
    try {
      if (!renewWith(scope.withTimeout(remaining().plusMillis(1)))) {
        return false;
      }
      synchronized (this) {
        // A late response must not revive the lease.
        check();
        renewed(sentAt);
      }
    } catch (JetonException e) {
      // If it is still held, there may be time to try again.
      synchronized (this) {
        dueAt = MonotonicClock.now() + Math.max(1, ttlMs / 30);
      }
    }
    return true;
  }

  /** Makes the call of a renewal. Returns whether the lease is not lost. */
  boolean renewWith(Scope scope) {
    JsonObject request = new JsonObject().put("leases", List.of(name));
    return scope
        .change("LockService/Renew", request, json -> json.texts("lost"))
        .orElseThrow()
        .isEmpty();
  }

  private synchronized void renewed(long sentAt) {
    until = Math.max(until, sentAt + (long) (ttlMs * (1 - RATE_ERRORS)));
    dueAt = sentAt + ttlMs / 3;
  }

  /** Returns whether this call has ended it. No listener is added from then on. */
  synchronized boolean end() {
    boolean isFirst = !ended;
    ended = true;
    return isFirst;
  }
}
