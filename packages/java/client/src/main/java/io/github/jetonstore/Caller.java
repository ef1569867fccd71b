package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.function.LongFunction;

/** Sends requests, and retries them at other nodes under the same request id. */
final class Caller implements AutoCloseable {
  /** The maximum number of calls in flight, each with its own connection. Further calls wait. */
  static final int IN_FLIGHT_MAX = 256;

  /**
   * The longest allowed timeout. The cluster forgets a request id after this time, so it could not
   * recognize a later retry.
   */
  static final Duration TIMEOUT_MAX = Duration.ofMinutes(10);

  final Nodes nodes;
  final VaultRefreshes refreshes = new VaultRefreshes();

  /** Each receives the tenant's name, and a revocation that this client has made in it. */
  final List<BiConsumer<String, OwnRevocation>> revocationListeners = new CopyOnWriteArrayList<>();

  private final long attemptTimeoutMs;
  private final Pinger pinger;
  private final Semaphore holderPermits = new Semaphore(IN_FLIGHT_MAX, true);
  private final Semaphore withdrawalPermits = new Semaphore(IN_FLIGHT_MAX, true);
  private final Semaphore otherPermits = new Semaphore(IN_FLIGHT_MAX, true);
  private final ExecutorService background =
      Executors.newCachedThreadPool(
          task -> {
            Thread thread = new Thread(task, "jeton-client");
            thread.setDaemon(true);
            return thread;
          });
  private volatile boolean closed;

  Caller(Nodes nodes, Duration attemptTimeout) {
    this.nodes = nodes;
    this.attemptTimeoutMs = attemptTimeout.toMillis();
    this.pinger =
        new Pinger(
            node -> nodes.transport.responds(node, Nodes.STATUS_PATH, attemptTimeoutMs),
            ping -> schedule(Pinger.INTERVAL_MS, ping));
  }

  /**
   * A request with its time limits.
   *
   * @param isRead whether the request is idempotent without a request id
   * @param waitMs how long the node may block the request, in addition to the timeout
   * @param body builds an attempt's body from the milliseconds since the first attempt
   */
  record Call(
      String path, boolean isRead, long timeoutMs, long waitMs, LongFunction<byte[]> body) {}

  /** Validates and returns a user-supplied timeout. */
  static Duration checkTimeout(String name, Duration duration) {
    if (duration == null || duration.toMillis() < 1 || duration.compareTo(TIMEOUT_MAX) > 0) {
      throw new IllegalArgumentException(name + " is " + duration + ": give 1 ms to 10 min");
    }
    return duration;
  }

  boolean isClosed() {
    return closed;
  }

  /** Runs a task in the background, unless the client is closed. */
  void run(Runnable task) {
    try {
      background.execute(task);
    } catch (RejectedExecutionException e) {
      // The client is closed, so the task is no longer needed.
    }
  }

  /** Runs a task in the background, even if the client is closed. */
  void runEvenIfClosed(Runnable task) {
    try {
      background.execute(task);
    } catch (RejectedExecutionException e) {
      CompletableFuture.runAsync(task);
    }
  }

  /** Runs a task after a delay, unless the client is closed by then. */
  void schedule(long ms, Runnable task) {
    scheduleEvenIfClosed(ms, () -> run(task));
  }

  /** Runs a task after a delay, even if the client is closed. */
  void scheduleEvenIfClosed(long ms, Runnable task) {
    CompletableFuture.delayedExecutor(Math.max(1, ms), TimeUnit.MILLISECONDS, this::runEvenIfClosed)
        .execute(task);
  }

  /**
   * Sends a request, with retries, and returns the response.
   *
   * @throws JetonException if the deadline passes, or the failure is not retriable
   */
  JsonObject call(Call call) {
    Retry retry = new Retry(call.isRead());
    // Take the start time before waiting for a free slot among the calls in flight. The request's
    // age must include that wait, because the cluster checks a token's grace period as of the
    // moment when the call began.
    long startedAt = MonotonicClock.now();
    try {
      if (call.waitMs() > 0) {
        // A call that waits in the cluster, such as for a lock, is exempt from the in-flight limit.
        // Otherwise waiting calls could use up all permits, and block the holder's work.
        return attempt(call, retry, startedAt);
      }

      Semaphore permits = permitsFor(call.path());
      if (!permits.tryAcquire(call.timeoutMs(), TimeUnit.MILLISECONDS)) {
        String message = IN_FLIGHT_MAX + " calls of this client are already in flight";
        throw new JetonException("OVERLOADED", message, true, true);
      }

      try {
        return attempt(call, retry, startedAt);
      } finally {
        permits.release();
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw retry.cancellationError("ABORTED", "the thread was interrupted");
    }
  }

  /**
   * Returns the in-flight limit of a call. Callers that compete for a lock must not delay its
   * holder, even if they all give up at once.
   */
  private Semaphore permitsFor(String path) {
    return switch (path) {
      case "/v1/LockService/Renew", "/v1/LockService/Release", "/v1/LockService/Publish" ->
          holderPermits;
      case "/v1/LockService/Withdraw" -> withdrawalPermits;
      default -> otherPermits;
    };
  }

  private JsonObject attempt(Call call, Retry retry, long startedAt) throws InterruptedException {
    long deadline = startedAt + call.timeoutMs() + call.waitMs();
    while (true) {
      if (closed) {
        throw retry.cancellationError("CLOSED", "the client was closed");
      }

      URI node = nodes.current(this::run);
      // Limit the first attempt to 60 % of the call's timeout, so that time remains to try a second
      // node.
      long baseTimeoutMs = Math.min(attemptTimeoutMs, call.timeoutMs() * 3 / 5) + call.waitMs();
      long ms = Math.max(1, Math.min(retry.begin(baseTimeoutMs), deadline - MonotonicClock.now()));
      byte[] body = call.body().apply(MonotonicClock.now() - startedAt);
      Transport.Reply reply =
          call.waitMs() > 0
              ? nodes.transport.postWaiting(node, call.path(), body, ms, pinger)
              : nodes.transport.post(node, call.path(), body, ms);
      if (reply.status() == 200) {
        return reply.body();
      }

      if (reply.status() == 401 && nodes.transport.renewCredentials()) {
        continue;
      }
      URI leader = nodes.endpoint(reply.body().object("metadata").text("leader"));

      // Fail over only if the node is unavailable. Other errors would recur at every node.
      if (reply.status() >= 502 && !closed) {
        // Fail over even after the last attempt, so that the next call avoids this node.
        nodes.failOver(node, leader, reply.body().text("detail"));
      }
      Thread.sleep(retry.backoffMs(reply, leader != null, deadline - MonotonicClock.now()));
    }
  }

  @Override
  public void close() {
    refreshes.close();
    closed = true;
    nodes.transport.close();
    background.shutdownNow();
  }
}
