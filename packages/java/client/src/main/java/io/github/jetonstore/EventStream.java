package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.net.URI;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodySubscribers;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Flow;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Server-sent events (WHATWG HTML) of one node, until it ends the stream or falls silent. */
final class EventStream implements AutoCloseable, Flow.Subscriber<String> {
  /** Lines that may wait here: a slow reader slows the node down. */
  private static final int LINES_MAX = 1_000;

  /** Stands for the end. No line has a line end. */
  private static final String END = "\n";

  private final BlockingQueue<String> lines = new LinkedBlockingQueue<>();
  private final CompletableFuture<?> sent;
  private volatile Flow.Subscription subscription;
  private volatile int status;

  /** Why {@link #next} has returned null. */
  volatile String trouble = "it is silent";

  EventStream(Transport transport, URI node, String path) {
    sent =
        transport.send(
            node,
            path,
            HttpRequest.newBuilder().header("Accept", "text/event-stream"),
            response -> {
              status = response.statusCode();
              return BodySubscribers.fromLineSubscriber(this);
            });
    sent.whenComplete((response, error) -> end(error));
  }

  /** An event. Its id is empty if it has none. */
  record Event(String name, String id, JsonObject data) {}

  /**
   * The next event; null if the stream has ended, or nothing comes for so long. Nodes say something
   * at least once a second.
   */
  Event next(long silenceMaxMs) throws InterruptedException {
    String name = "";
    String id = "";
    StringBuilder data = new StringBuilder();
    // Comments don't count: a node that has lost its majority keeps sending them.
    long silentAt = MonotonicClock.now() + silenceMaxMs;
    while (true) {
      String line = lines.poll(silentAt - MonotonicClock.now(), TimeUnit.MILLISECONDS);
      if (line == null || line.equals(END)) {
        return null;
      }
      subscription.request(1);
      if (status != 200) {
        // A problem instead of events: one object.
        return event("problem", "", line);
      }
      int colon = line.indexOf(':');
      String value = colon < 0 ? "" : line.substring(colon + 1).stripLeading();
      switch (colon < 0 ? line : line.substring(0, colon)) {
        case "event" -> name = value;
        case "id" -> id = value;
        case "data" -> data.append(value);
        case "" -> {
          // A blank line ends an event, and a colon begins a comment.
          if (colon < 0 && (data.length() > 0 || !name.isEmpty())) {
            return event(name, id, data.toString());
          }
        }
        default -> {
          // Such as "retry", which is for browsers.
        }
      }
    }
  }

  private void end(Throwable error) {
    trouble = error == null ? "it has ended, with HTTP status " + status : error.toString();
    lines.add(END);
  }

  private Event event(String name, String id, String data) {
    try {
      return new Event(name, id, JsonObject.read(Hashes.utf8(data)));
    } catch (IllegalArgumentException e) {
      // No node has said this, but a proxy on the way: the stream is of no use.
      trouble = "it has no events, but HTTP status " + status;
      return null;
    }
  }

  @Override
  public void close() {
    sent.cancel(true);
  }

  @Override
  public void onSubscribe(Flow.Subscription subscription) {
    this.subscription = subscription;
    subscription.request(LINES_MAX);
  }

  @Override
  public void onNext(String line) {
    lines.add(line);
  }

  @Override
  public void onError(Throwable error) {
    end(error);
  }

  @Override
  public void onComplete() {
    end(null);
  }
}
