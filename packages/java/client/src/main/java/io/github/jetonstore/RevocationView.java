package io.github.jetonstore;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Optional;

/**
 * All revocations of a tenant in memory, for servers that check every request: {@link #check} makes
 * no call.
 *
 * <p>Twice a second the view reads the cluster's position. Once it has received everything up to
 * there, its data is as old as the time since it <em>asked</em>, by this process' monotonic clock.
 * So it notices if a node is cut off, or the process was paused.
 */
public final class RevocationView implements AutoCloseable {
  private static final long PROBE_EVERY_MS = 500;
  private static final long FORGET_EVERY_MS = 60_000;
  private static final int PROBES_MAX = 32;

  /** An idle feed reports once a second, so data that waits for the feed gets almost this old. */
  private static final long IDLE_AGE_MS = 2_000;

  private final Scope scope;
  private final Duration maxStaleness;
  private final Deque<Probe> probes = new ArrayDeque<>();
  private volatile Marks marks = new Marks();
  private volatile RevocationFeed feed;
  private long confirmedAt = -1;
  private long position;

  /** The latest echo. Null: there was none, so the view is not fresh. */
  private volatile RevocationFeed.Echo echo;

  // Only a complete echo shows that nothing is missing: a notice may be the first of a sweep.
  private long completePosition;
  private long completeAt = Long.MIN_VALUE;
  private JetonException failure;
  private volatile boolean closed;

  /** What the cluster had when it was asked. */
  private record Probe(long sentAt, long position) {}

  RevocationView(Scope scope, Duration maxStaleness) {
    this.scope = scope;
    this.maxStaleness = maxStaleness;
    scope.caller().run(this::probe);
    scope.caller().run(this::follow);
  }

  /**
   * Whether a token is accepted, from memory. Check its signature and expiry first. Known
   * revocations are always {@link Access.Denied}; other tokens are {@link Access.Stale} if the view
   * is too old, or if they are older than the revocations that it has. Don't accept those.
   *
   * @throws IllegalArgumentException if the claims have an id, but not the client that it is
   *     revoked for
   */
  public Access check(AccessClaims claims) {
    if (!claims.id().isEmpty() && claims.client().isEmpty()) {
      throw new IllegalArgumentException("the claims have a jti: give its client, too");
    }
    // Read before the marks, which are then at least as new.
    Optional<Duration> age = staleness();
    Marks judged = marks;
    Access access = judged.judge(claims);
    if (!access.isActive()) {
      return access;
    }
    if (!isFresh(judged, age)) {
      return new Access.Stale(staleness());
    }
    // Read after the marks, so that the horizon covers all that they have forgotten.
    if (echo.isBehindHorizon(claims)) {
      Log.warnOnce(
          "horizon",
          "only the cluster can check an access token that is older than the view's revocations:"
              + " set the tenant's access_ttl_max to the lifetime of your access tokens");
      return new Access.Stale(age);
    }
    return access;
  }

  /**
   * Checks a token in memory, and asks the cluster if the view can't decide.
   *
   * @throws JetonException if that fails: then the token must not be accepted
   */
  public Access checkOrAsk(AccessClaims claims) {
    Access access = check(claims);
    return access instanceof Access.Stale
        ? new AccessTokens(scope).check(claims).orElseThrow()
        : access;
  }

  /** How old the data is at most. Empty: there was none yet. */
  public synchronized Optional<Duration> staleness() {
    return confirmedAt < 0
        ? Optional.empty()
        : Optional.of(Duration.ofMillis(MonotonicClock.now() - confirmedAt));
  }

  /** How many revocations it has. */
  public int size() {
    return marks.size();
  }

  /** Waits until the data is fresh. */
  public void awaitFresh(Duration timeout) {
    awaitFresh(0, timeout);
  }

  /**
   * Waits until the data is fresh, and includes a position.
   *
   * @throws JetonException if that takes too long, the tenant doesn't exist, or the client is
   *     rejected
   */
  public synchronized void awaitFresh(long position, Duration timeout) {
    long until = MonotonicClock.now() + timeout.toMillis();
    while (!isFresh(marks, staleness()) || Long.compareUnsigned(this.position, position) < 0) {
      long left = until - MonotonicClock.now();
      if (failure != null) {
        throw failure;
      }
      if (left <= 0) {
        throw new JetonException("DEADLINE_EXCEEDED", "the view has no fresh data", true, true);
      }
      try {
        wait(left);
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        throw new JetonException("ABORTED", "the thread was interrupted", false, true);
      }
    }
  }

  private boolean isFresh(Marks marks, Optional<Duration> staleness) {
    return marks.isWhole() && staleness.filter(age -> age.compareTo(maxStaleness) <= 0).isPresent();
  }

  private void probe() {
    long sentAt = MonotonicClock.now();
    try {
      long asked = new Tenant(scope.withTimeout(maxStaleness)).position();
      synchronized (this) {
        if (probes.size() < PROBES_MAX) {
          probes.add(new Probe(sentAt, asked));
        }
        confirm();
      }
    } catch (JetonException e) {
      // The view gets older until the cluster answers again.
    }
    if (!closed) {
      scope.caller().later(PROBE_EVERY_MS, this::probe);
    }
  }

  private void follow() {
    long anewAt = MonotonicClock.now() + FORGET_EVERY_MS;
    try (RevocationFeed opened = new RevocationFeed(scope, RevocationFeed.SNAPSHOT)) {
      feed = opened;
      for (var update = opened.next(); update != null && !closed; update = opened.next()) {
        take(update);
        // Only an echo, which has no notices, has a time that the cluster is sure of. The time of a
        // revocation may come from a clock that has jumped ahead.
        if (update.notices().isEmpty() && MonotonicClock.now() > anewAt) {
          if (!marks.isWhole()) {
            // What this release doesn't know may be over.
            break;
          }
          anewAt = MonotonicClock.now() + FORGET_EVERY_MS;
          marks.forget(update.at());
        }
      }
    } catch (JetonException e) {
      fail(e);
    } catch (InterruptedException e) {
      closed = true;
    }
    if (!closed) {
      // Also if there is no such tenant: it may be created yet.
      scope.caller().later(1_000, this::follow);
    }
  }

  private synchronized void take(RevocationFeed.Update update) {
    if (update.isSnapshot()) {
      // They may have asked another cluster, whose positions this one never reaches.
      probes.clear();
      // Only the next echo has this snapshot's horizon.
      completeAt = Long.MIN_VALUE;
      confirmedAt = -1;
    }
    Marks taken = update.isSnapshot() ? new Marks() : marks;
    update.notices().forEach(notice -> notice.changes().forEach(it -> taken.take(notice, it)));
    marks = taken;
    if (update.echo() == null) {
      position = update.position();
    } else {
      echo = update.echo();
      if (!echo.isIncomplete()) {
        position = update.position();
        completePosition = position;
        completeAt = MonotonicClock.now();
      }
    }
    failure = null;
    confirm();
  }

  /**
   * Everything up to a probe's position has arrived: the data is as old as that probe. The feed
   * must also have reported since the probe was sent, or the position may be another cluster's. A
   * view whose limit is too short to wait for that accepts a slightly earlier report.
   */
  private synchronized void confirm() {
    long sentBy = completeAt + Math.max(0, IDLE_AGE_MS - maxStaleness.toMillis());
    while (!probes.isEmpty()
        && probes.peek().sentAt() <= sentBy
        && Long.compareUnsigned(probes.peek().position(), completePosition) <= 0) {
      confirmedAt = Math.max(confirmedAt, probes.remove().sentAt());
    }
    notifyAll();
  }

  private synchronized void fail(JetonException e) {
    failure = e;
    notifyAll();
  }

  /** Stops watching. From then on the view gets older. */
  @Override
  public void close() {
    closed = true;
    if (feed != null) {
      feed.close();
    }
  }
}
