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

/** Reads server-sent events (WHATWG HTML) from one node, until the stream ends or times out. */
final class EventStream implements AutoCloseable, Flow.Subscriber<String> {
  /** The maximum number of buffered lines. A slow reader applies backpressure to the node. */
  private static final int LINES_MAX = 1_000;

  /** Marks the end of the stream. No real line contains a newline. */
  private static final String END_OF_STREAM = "\n";

  private final BlockingQueue<String> lines = new LinkedBlockingQueue<>();
  private final CompletableFuture<?> pendingResponse;
  private volatile Flow.Subscription subscription;
  private volatile int status;

  /** The reason why {@link #next} returned null. */
  volatile String endReason = "the stream timed out";

  EventStream(Transport transport, URI node, String path) {
    pendingResponse =
        transport.send(
            node,
            path,
            HttpRequest.newBuilder().header("Accept", "text/event-stream"),
            response -> {
              status = response.statusCode();
              return BodySubscribers.fromLineSubscriber(this);
            });
    pendingResponse.whenComplete((response, error) -> end(error));
  }

  /** An event. Its id is empty if it has none. */
  record Event(String name, String id, JsonObject data) {}

  /**
   * Returns the next event, or null if the stream has ended or timed out. A healthy node sends an
   * event at least once a second.
   */
  Event next(long timeoutMs) throws InterruptedException {
    String name = "";
    String id = "";
    StringBuilder data = new StringBuilder();
    // Only events reset the timeout. The stream's comment lines don't, because a node that has lost
    // its majority keeps sending comments.
    long deadline = MonotonicClock.now() + timeoutMs;
    while (true) {
      String line = lines.poll(deadline - MonotonicClock.now(), TimeUnit.MILLISECONDS);
      if (line == null || line.equals(END_OF_STREAM)) {
        return null;
      }

      subscription.request(1);
      if (status != 200) {
        // An error response contains one JSON object instead of events.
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
          // Ignore other fields, such as "retry".
        }
      }
    }
  }

  private void end(Throwable error) {
    endReason = error == null ? "the stream ended with HTTP status " + status : error.toString();
    lines.add(END_OF_STREAM);
  }

  private Event event(String name, String id, String data) {
    try {
      return new Event(name, id, JsonObject.read(Hashes.utf8(data)));
    } catch (IllegalArgumentException e) {
      // Nodes always send JSON, so this response came from a proxy.
      endReason = "the response is not an event stream: HTTP status " + status;
      return null;
    }
  }

  @Override
  public void close() {
    pendingResponse.cancel(true);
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
