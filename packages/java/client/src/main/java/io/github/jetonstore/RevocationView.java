package io.github.jetonstore;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Optional;

/**
 * An in-memory copy of a tenant's revocations, with which {@link #check} needs no network call.
 *
 * <p>Twice a second, the view requests the cluster's log position. Once it has received all
 * revocations up to that position, its age is the time since that request was sent, by the local
 * monotonic clock. The view thus detects a partitioned node or a paused process.
 */
public final class RevocationView implements AutoCloseable {
  private static final long POLL_INTERVAL_MS = 500;
  private static final long PRUNE_INTERVAL_MS = 60_000;
  private static final int PENDING_POLLS_MAX = 32;

  /**
   * How stale a healthy view can become while no revocations occur. The view then receives only
   * heartbeats, which arrive once a second.
   */
  private static final long IDLE_AGE_MS = 2_000;

  private final Scope scope;
  private final Duration maxStaleness;
  private final Deque<PositionPoll> pendingPolls = new ArrayDeque<>();
  private volatile RevocationIndex index = new RevocationIndex();
  private volatile RevocationFeed feed;
  private long confirmedAt = -1;
  private long position;

  /** The latest heartbeat, or null if none has arrived. A view without a heartbeat is stale. */
  private volatile RevocationFeed.Heartbeat heartbeat;

  // The position and arrival time of the latest heartbeat that reported no running sweep. The view
  // has all revocations up to that position. A revocation notice gives no such guarantee, because
  // its sweep may still produce more notices.
  private long completePosition;
  private long completeAt = Long.MIN_VALUE;
  private JetonException failure;
  private volatile boolean closed;

  /**
   * The result of one poll of the cluster's log position, and the local time at which the request
   * was sent.
   */
  private record PositionPoll(long sentAt, long position) {}

  RevocationView(Scope scope, Duration maxStaleness) {
    this.scope = scope;
    this.maxStaleness = maxStaleness;
    scope.caller().run(this::pollPosition);
    scope.caller().run(this::followFeed);
  }

  /**
   * Checks an access token in memory. Verify its signature and expiry first, and accept it only if
   * the result is active.
   *
   * @param claims the access token's claims
   * @return {@link Access.Denied} for a known revocation; otherwise {@link Access.Stale} if the
   *     view is out of date or may no longer have the revocations of so old a token; otherwise
   *     {@link Access.Active}
   * @throws IllegalArgumentException if the claims have an id but no client
   */
  public Access check(AccessClaims claims) {
    if (!claims.id().isEmpty() && claims.client().isEmpty()) {
      throw new IllegalArgumentException("the claims have a jti: give its client, too");
    }
    // Read the view's staleness first, and its revocations afterwards. The revocations are then at
    // least as fresh as the staleness indicates.
    Optional<Duration> age = staleness();
    RevocationIndex currentIndex = index;
    Access access = currentIndex.check(claims);
    if (!access.isActive()) {
      return access;
    }

    if (!isFresh(currentIndex, age)) {
      return new Access.Stale(staleness());
    }
    // Check the token's age only after looking up its revocations. The lookup may have missed a
    // revocation that the view has just dropped as expired. In that case, the heartbeat that is
    // read here already shows that the token is too old to check.
    if (heartbeat.isTokenTooOldToCheck(claims)) {
      Log.warnOnce(
          "horizon",
          "only the cluster can check an access token that is older than the view's revocations:"
              + " set the tenant's access_ttl_max to the lifetime of your access tokens");
      return new Access.Stale(age);
    }
    return access;
  }

  /**
   * Checks an access token in memory, and calls the cluster if the view can't decide.
   *
   * @param claims the access token's claims
   * @return the decision, which is never {@link Access.Stale}
   * @throws JetonException if the call fails. Don't accept the token in that case
   */
  public Access checkOrAsk(AccessClaims claims) {
    Access access = check(claims);
    return access instanceof Access.Stale
        ? new AccessTokens(scope).check(claims).orElseThrow()
        : access;
  }

  /**
   * {@return an upper bound on the age of the view's data, or empty if it has no confirmed data
   * yet}
   */
  public synchronized Optional<Duration> staleness() {
    return confirmedAt < 0
        ? Optional.empty()
        : Optional.of(Duration.ofMillis(MonotonicClock.now() - confirmedAt));
  }

  /** {@return the number of revocations in the view} */
  public int size() {
    return index.size();
  }

  /**
   * Waits until the data is fresh.
   *
   * @param timeout the maximum wait
   * @throws JetonException if the wait times out, the tenant doesn't exist, or the credentials are
   *     rejected
   */
  public void awaitFresh(Duration timeout) {
    awaitFresh(0, timeout);
  }

  /**
   * Waits until the data is fresh, and includes a position.
   *
   * @param position the position that the view must reach
   * @param timeout the maximum wait
   * @throws JetonException if the wait times out, the tenant doesn't exist, or the credentials are
   *     rejected
   */
  public synchronized void awaitFresh(long position, Duration timeout) {
    long deadline = MonotonicClock.now() + timeout.toMillis();
    while (!isFresh(index, staleness()) || Long.compareUnsigned(this.position, position) < 0) {
      long remainingMs = deadline - MonotonicClock.now();
      if (failure != null) {
        throw failure;
      }

      if (remainingMs <= 0) {
        throw new JetonException("DEADLINE_EXCEEDED", "the view has no fresh data", true, true);
      }
      try {
        wait(remainingMs);
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        throw new JetonException("ABORTED", "the thread was interrupted", false, true);
      }
    }
  }

  private boolean isFresh(RevocationIndex index, Optional<Duration> staleness) {
    return index.isComplete()
        && staleness.filter(age -> age.compareTo(maxStaleness) <= 0).isPresent();
  }

  private void pollPosition() {
    long sentAt = MonotonicClock.now();
    try {
      long clusterPosition = new Tenant(scope.withTimeout(maxStaleness)).position();
      synchronized (this) {
        if (pendingPolls.size() < PENDING_POLLS_MAX) {
          pendingPolls.add(new PositionPoll(sentAt, clusterPosition));
        }

        updateFreshness();
      }
    } catch (JetonException e) {
      // Ignore the failure. The view's age keeps growing until a later poll succeeds.
    }
    if (!closed) {
      scope.caller().schedule(POLL_INTERVAL_MS, this::pollPosition);
    }
  }

  private void followFeed() {
    long pruneAt = MonotonicClock.now() + PRUNE_INTERVAL_MS;
    try (RevocationFeed newFeed = new RevocationFeed(scope, RevocationFeed.SNAPSHOT)) {
      feed = newFeed;
      for (var update = newFeed.next(); update != null && !closed; update = newFeed.next()) {
        apply(update);

        // Remove expired revocations only on a heartbeat, because the cluster has confirmed a
        // heartbeat's time. The time in a revocation notice may come from a clock that jumped
        // ahead.
        if (update.notices().isEmpty() && MonotonicClock.now() > pruneAt) {
          if (!index.isComplete()) {
            // The view has received a kind of change that this library doesn't know, so it can't
            // accept any token. Fetch a new snapshot, because that change may have expired by now.
            break;
          }
          pruneAt = MonotonicClock.now() + PRUNE_INTERVAL_MS;
          index.prune(update.at());
        }
      }
    } catch (JetonException e) {
      fail(e);
    } catch (InterruptedException e) {
      closed = true;
    }

    if (!closed) {
      // Retry even if the tenant doesn't exist, because it may be created later.
      scope.caller().schedule(1_000, this::followFeed);
    }
  }

  private synchronized void apply(RevocationFeed.Update update) {
    if (update.isSnapshot()) {
      // Discard the positions polled so far. After a restore they may belong to the previous
      // cluster, and the new feed might never reach them.
      pendingPolls.clear();

      // Treat the view as stale until the next heartbeat. Only a heartbeat reports how far back in
      // time the new snapshot's revocations reach.
      completeAt = Long.MIN_VALUE;
      confirmedAt = -1;
    }

    RevocationIndex updatedIndex = update.isSnapshot() ? new RevocationIndex() : index;
    update
        .notices()
        .forEach(notice -> notice.changes().forEach(change -> updatedIndex.apply(notice, change)));
    index = updatedIndex;
    if (update.heartbeat() == null) {
      position = update.position();
    } else {
      heartbeat = update.heartbeat();
      if (!heartbeat.isIncomplete()) {
        position = update.position();
        completePosition = position;
        completeAt = MonotonicClock.now();
      }
    }
    failure = null;
    updateFreshness();
  }

  /**
   * Updates the time as of which the view is known to be complete. Once the feed reaches a polled
   * position, the view has every revocation from before that poll was sent.
   *
   * <p>A heartbeat must also have arrived since the poll was sent, because the position could
   * otherwise come from a different cluster than the feed. If maxStaleness is too short to wait for
   * the next heartbeat, a slightly earlier heartbeat suffices.
   */
  private synchronized void updateFreshness() {
    long sentBy = completeAt + Math.max(0, IDLE_AGE_MS - maxStaleness.toMillis());
    while (!pendingPolls.isEmpty()
        && pendingPolls.peek().sentAt() <= sentBy
        && Long.compareUnsigned(pendingPolls.peek().position(), completePosition) <= 0) {
      confirmedAt = Math.max(confirmedAt, pendingPolls.remove().sentAt());
    }
    notifyAll();
  }

  private synchronized void fail(JetonException e) {
    failure = e;
    notifyAll();
  }

  /** Stops following revocations, after which the view becomes stale. */
  @Override
  public void close() {
    closed = true;
    if (feed != null) {
      feed.close();
    }
  }
}
