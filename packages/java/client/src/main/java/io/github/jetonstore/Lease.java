package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/**
 * A lock that this process holds. The client renews the lease until you release it, and detects its
 * loss before another caller can acquire the lock:
 *
 * <pre>
 * sent ─────────────── ttl × (1 − 2ε) ──────────▶ own deadline: it counts as lost
 *   └─▶ cluster: granted or renewed ────────── ttl ─────────▶ another caller may get it
 * </pre>
 *
 * <p>The holder measures the TTL on its own monotonic clock, from the moment when it <em>sent</em>
 * the request. Its deadline therefore comes before the cluster's.
 */
public final class Lease implements AutoCloseable {
  /**
   * The fraction of the TTL by which the holder treats its lease as expired early. This allows for
   * drift between the holder's and the leader's monotonic clocks.
   */
  private static final double CLOCK_DRIFT_MARGIN = 0.04;

  /**
   * The longest interval between two checks of whether the lease has expired. One timer for the
   * expiry would not suffice, because timers stop while the machine is suspended.
   */
  private static final long EXPIRY_CHECK_INTERVAL_MS = 1_000;

  /** Identifies the lease in requests, by lock, holder and fence. */
  final JsonObject identity;

  private final Scope scope;
  private final long ttlMs;
  private final List<Runnable> listeners = new ArrayList<>();
  private long expiresAt;
  private long renewAt;
  private boolean ended;

  Lease(Scope scope, NewLease options, long fence, long ttlMs, long sentAt) {
    this.scope = scope;
    this.identity = new JsonObject().put("lock", options.json().text("lock"));
    identity.put("holder", options.json().text("holder")).put("fence", fence);
    this.ttlMs = ttlMs;
    recordRenewal(sentAt);
  }

  /** {@return the lock's name} */
  public String lock() {
    return identity.text("lock");
  }

  /**
   * {@return the fencing token, which grows with each acquisition of this lock} Send it to the
   * guarded resource, which should reject a smaller token than it has seen: a paused process may
   * act after its lease has expired.
   */
  public long fence() {
    return identity.number("fence");
  }

  /**
   * {@return the time until the lease expires without a renewal, or zero if it was lost or
   * released}
   */
  public synchronized Duration remaining() {
    return ended ? Duration.ZERO : Duration.ofMillis(Math.max(0, expiresAt - MonotonicClock.now()));
  }

  /** {@return whether this process still holds the lock} */
  public boolean isHeld() {
    return !remaining().isZero();
  }

  /**
   * Verifies that the lease is still held. Call it before each action that must not happen twice.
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
   * Registers a callback for the loss of the lease. If the lease has already ended, the callback
   * runs immediately.
   *
   * @param task the callback, such as {@code Thread.currentThread()::interrupt}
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

  /**
   * Releases the lock.
   *
   * @return whether the lease was still held
   * @throws JetonException if the request fails or times out
   */
  public boolean release() {
    // End the lease locally first, because the request may take a long time.
    boolean wasHeld = isHeld();
    if (!end() || !wasHeld) {
      return false;
    }

    JsonObject request = new JsonObject().put("lease", identity);
    Answer<Done> answer;
    try {
      answer = scope.change("LockService/Release", request, json -> Done.DONE);
    } catch (JetonException e) {
      if (e.reason().equals("ABORTED")) {
        // An interrupted thread can't send requests, so release the lock in the background.
        scope.caller().run(() -> scope.change("LockService/Release", request, Duration.ZERO));
      }

      throw e;
    }
    return !answer.isRefusedWith(Refusal.Code.LOST) && answer.orElseThrow() == Done.DONE;
  }

  /** Releases the lock. If the cluster is unreachable, the lease expires instead. */
  @Override
  public void close() {
    try {
      release();
    } catch (JetonException e) {
      // Ignore the failure, because the cluster frees the lock when the lease expires.
    }
  }

  /**
   * Removes the callbacks for the loss of the lease. Otherwise a callback could interrupt a thread
   * that has already finished its work under the lock.
   */
  synchronized void clearListeners() {
    if (!ended) {
      listeners.clear();
    }
  }

  /** Renews the lease after each third of its TTL, for as long as it is held. */
  void keepAlive() {
    long now = MonotonicClock.now();
    long next;
    synchronized (this) {
      if (ended) {
        return;
      }

      next = Math.min(renewAt, expiresAt) - now;
    }
    if (next > 0) {
      scope
          .caller()
          .scheduleEvenIfClosed(Math.min(next, EXPIRY_CHECK_INTERVAL_MS), this::keepAlive);
    } else if (isHeld() && renew(now)) {
      keepAlive();
    } else if (end()) {
      listeners.forEach(Runnable::run);
    }
  }

  /** Tries to renew the lease. Returns false if the cluster reports it as lost. */
  private boolean renew(long sentAt) {
    try {
      if (!renewWith(scope.withTimeout(remaining().plusMillis(1)))) {
        return false;
      }

      synchronized (this) {
        // Throw if the lease expired while the renewal was in flight. The holder may already have
        // seen the loss, so the lease must not become valid again.
        check();
        recordRenewal(sentAt);
      }
    } catch (JetonException e) {
      // The renewal has failed, but the lease may still be valid. Schedule another renewal soon.
      synchronized (this) {
        renewAt = MonotonicClock.now() + Math.max(1, ttlMs / 30);
      }
    }
    return true;
  }

  /** Sends a renewal request. Returns false if the lease is lost. */
  boolean renewWith(Scope scope) {
    JsonObject request = new JsonObject().put("leases", List.of(identity));
    return scope
        .change("LockService/Renew", request, json -> json.texts("lost"))
        .orElseThrow()
        .isEmpty();
  }

  private synchronized void recordRenewal(long sentAt) {
    expiresAt = Math.max(expiresAt, sentAt + (long) (ttlMs * (1 - CLOCK_DRIFT_MARGIN)));
    renewAt = sentAt + ttlMs / 3;
  }

  /**
   * Marks the lease as ended, after which no listeners can be added. Returns false if the lease had
   * already ended.
   */
  synchronized boolean end() {
    boolean isFirst = !ended;
    ended = true;
    return isFirst;
  }
}
