package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.net.URI;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.LongFunction;

/** Makes calls: at one node after the other, under one name, until one is answered. */
final class Caller implements AutoCloseable {
  /** Unanswered calls, and so connections. Further ones wait. */
  private static final int CALLS_MAX = 256;

  /** Beyond it the cluster no longer remembers a call's name. */
  static final Duration TIMEOUT_MAX = Duration.ofMinutes(10);

  final Nodes nodes;
  final Refreshes refreshes = new Refreshes();
  private final long attemptMs;
  private final Semaphore free = new Semaphore(CALLS_MAX, true);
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
    this.attemptMs = attemptTimeout.toMillis();
  }

  /**
   * One call.
   *
   * @param isRead whether repeating it is harmless in itself. Others have a name in their body
   * @param waitMs how long the node may wait before it answers, besides the call's own time
   * @param body makes the body of an attempt, so long after the first one
   */
  record Call(
      String path, boolean isRead, long timeoutMs, long waitMs, LongFunction<byte[]> body) {}

  /** Returns a time that a user has given for calls, if it is usable. */
  static Duration checked(String name, Duration duration) {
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
      // The client was closed: nobody waits for it any more.
    }
  }

  /** Runs a task in the background, even if the client is closed. */
  void runAlways(Runnable task) {
    try {
      background.execute(task);
    } catch (RejectedExecutionException e) {
      CompletableFuture.runAsync(task);
    }
  }

  /** Runs a task after a while, unless the client is closed by then. */
  void later(long ms, Runnable task) {
    laterAlways(ms, () -> run(task));
  }

  /** Runs a task after a while, even if the client is closed. */
  void laterAlways(long ms, Runnable task) {
    CompletableFuture.delayedExecutor(Math.max(1, ms), TimeUnit.MILLISECONDS, this::runAlways)
        .execute(task);
  }

  /**
   * Calls until there is an answer.
   *
   * @throws JetonException if there is none by the deadline, or repeating the call doesn't help
   */
  JsonObject call(Call call) {
    Retry retry = new Retry(call.isRead());
    // The wait for a place counts: the cluster judges a refresh by when its caller began.
    long firstAt = MonotonicClock.now();
    try {
      if (call.waitMs() > 0) {
        // It may last for minutes: callers that could end it must not have to wait for its place.
        return attempt(call, retry, firstAt);
      }
      if (!free.tryAcquire(call.timeoutMs(), TimeUnit.MILLISECONDS)) {
        String message = CALLS_MAX + " calls of this client are unanswered";
        throw new JetonException("OVERLOADED", message, true, true);
      }
      try {
        return attempt(call, retry, firstAt);
      } finally {
        free.release();
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw retry.ended("ABORTED", "the thread was interrupted");
    }
  }

  private JsonObject attempt(Call call, Retry retry, long firstAt) throws InterruptedException {
    long deadline = firstAt + call.timeoutMs() + call.waitMs();
    while (true) {
      if (closed) {
        throw retry.ended("CLOSED", "the client was closed");
      }
      URI node = nodes.current(this::run);
      // A short call still leaves time for a second node.
      long firstMs = Math.min(attemptMs, call.timeoutMs() * 3 / 5) + call.waitMs();
      long ms = Math.max(1, Math.min(retry.begin(firstMs), deadline - MonotonicClock.now()));
      byte[] body = call.body().apply(MonotonicClock.now() - firstAt);
      Transport.Reply reply = nodes.transport.post(node, call.path(), body, ms);
      if (reply.status() == 200) {
        return reply.body();
      }
      if (reply.status() == 401 && nodes.transport.renewCredentials()) {
        continue;
      }
      URI leader = nodes.endpoint(reply.body().object("metadata").text("leader"));
      // Any other failure, such as a limit, is the same everywhere.
      if (reply.status() >= 502 && !closed) {
        // Also after the last attempt: the next call would find the same silence.
        nodes.leave(node, leader, reply.body().text("detail"));
      }
      Thread.sleep(retry.pause(reply, leader != null, deadline - MonotonicClock.now()));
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
