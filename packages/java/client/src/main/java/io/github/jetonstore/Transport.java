package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.UnknownHostException;
import java.net.http.HttpClient;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.net.http.HttpResponse.BodySubscribers;
import java.nio.channels.UnresolvedAddressException;
import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLHandshakeException;

/** The connections to nodes. They have the client's credentials, and repeat no request. */
final class Transport {
  /** The node's own answer to a deadline is worth waiting for. */
  private static final long LAST_WORD_MS = 50;

  /** What nodes accept by default. */
  private static final int MESSAGE_BYTES = 4 << 20;

  final Credentials credentials;
  private final Duration connectTimeout;
  private final Set<CompletableFuture<?>> unanswered = ConcurrentHashMap.newKeySet();
  private volatile HttpClient http;

  /** The id of the cluster that a node must belong to. Empty: any. */
  volatile Function<URI, Optional<String>> expectedCluster = node -> Optional.empty();

  Transport(Credentials credentials, Duration connectTimeout) {
    this.credentials = credentials;
    this.connectTimeout = connectTimeout;
    this.http = open();
  }

  /** What one attempt at a call gave: with HTTP status 200 an answer, else a problem (RFC 9457). */
  record Reply(int status, JsonObject body) {
    /** The reason if no node has responded. */
    static final String LOST = "UNREACHABLE";

    /** There was no answer. That counts as a node that can't serve. */
    static Reply lost(String why, boolean mayHaveArrived) {
      JsonObject problem = new JsonObject().put("reason", LOST).put("detail", why);
      return new Reply(503, problem.put("notExecuted", !mayHaveArrived));
    }
  }

  /** Sends a call to a node, and waits so long for the answer. */
  Reply post(URI node, String path, byte[] body, long ms) throws InterruptedException {
    HttpRequest.Builder request = posting(body, ms);
    ByteArrayInputStream unsent = new ByteArrayInputStream(body);
    if (body.length > MESSAGE_BYTES) {
      request.POST(
          BodyPublishers.fromPublisher(BodyPublishers.ofInputStream(() -> unsent), body.length));
    }
    CallerSpan.addTo(request);
    CompletableFuture<HttpResponse<byte[]>> sent =
        send(node, path, request, BodyHandlers.ofByteArray());
    try {
      return read(sent.get(ms + LAST_WORD_MS, TimeUnit.MILLISECONDS));
    } catch (TimeoutException e) {
      return Reply.lost(node + " didn't answer in time", true);
    } catch (CancellationException | ExecutionException e) {
      if (e.getCause() instanceof IOException
          && 0 < unsent.available()
          && unsent.available() < body.length) {
        // The JDK drops a response that comes during the upload. No node executes half a request.
        String why = node + " stopped reading a request of " + body.length + " bytes: send less";
        return new Reply(413, new JsonObject().put("reason", "TOO_LARGE").put("detail", why));
      }
      return lost(node, e instanceof ExecutionException ? e.getCause() : e);
    } finally {
      sent.cancel(true);
    }
  }

  /** Closes an idle connection. The JDK does that only if a request on it is cancelled. */
  void hangUp(URI node, String path, long ms) {
    HttpRequest.Builder request = posting(new JsonObject().write(), ms);
    CompletableFuture<Void> responded = new CompletableFuture<>();
    HttpResponse.BodyHandler<Void> body =
        response -> {
          responded.complete(null);
          return BodySubscribers.discarding();
        };
    CompletableFuture<?> sent = send(node, path, request.timeout(Duration.ofMillis(ms)), body);
    responded.thenRun(() -> sent.cancel(true));
  }

  private static HttpRequest.Builder posting(byte[] body, long ms) {
    return HttpRequest.newBuilder()
        .header("Content-Type", "application/json")
        .header("Jeton-Deadline-Ms", Long.toString(ms))
        .POST(BodyPublishers.ofByteArray(body));
  }

  /** Sends a request with the client's credentials. It has a connection to itself. */
  <T> CompletableFuture<HttpResponse<T>> send(
      URI node, String path, HttpRequest.Builder request, HttpResponse.BodyHandler<T> body) {
    try {
      request.uri(Endpoint.resolved(node).resolve(path));
    } catch (UnknownHostException e) {
      return CompletableFuture.failedFuture(e);
    }
    expectedCluster.apply(node).ifPresent(id -> request.header("Jeton-Cluster", id));
    credentials.apiKey().ifPresent(key -> request.header("Authorization", "Bearer " + key));
    CompletableFuture<HttpResponse<T>> sent = http.sendAsync(request.build(), body);
    unanswered.add(sent);
    sent.whenComplete((response, error) -> unanswered.remove(sent));
    return sent;
  }

  /** Ends everything that is unanswered. */
  void close() {
    unanswered.forEach(sent -> sent.cancel(true));
  }

  /** Reads the credentials again, and reconnects if they are new. Returns whether they are. */
  boolean renewCredentials() {
    boolean renewed = credentials.renew();
    if (renewed) {
      http = open();
    }
    return renewed;
  }

  private HttpClient open() {
    // Streams of HTTP/2 would share the fate of one connection, and nodes limit their number.
    HttpClient.Builder builder =
        HttpClient.newBuilder()
            .version(HttpClient.Version.HTTP_1_1)
            .connectTimeout(connectTimeout)
            .proxy(HttpClient.Builder.NO_PROXY);
    SSLContext context = credentials.context();
    return (context == null ? builder : builder.sslContext(context)).build();
  }

  private static Reply read(HttpResponse<byte[]> response) {
    int status = response.statusCode();
    try {
      return new Reply(status, JsonObject.read(response.body()));
    } catch (IllegalArgumentException e) {
      // No node has said this, but a proxy on the way.
      return Reply.lost("HTTP status " + status + " from " + response.uri(), true);
    }
  }

  private Reply lost(URI node, Throwable cause) {
    boolean unsent =
        cause instanceof ConnectException
            || cause instanceof HttpConnectTimeoutException
            || cause instanceof SSLHandshakeException
            || cause instanceof UnknownHostException
            || cause instanceof UnresolvedAddressException;
    if (cause instanceof SSLException) {
      renewCredentials();
    }
    if (cause instanceof CancellationException) {
      return Reply.lost("the client was closed", true);
    }
    if (!(cause instanceof IOException) && !unsent) {
      throw new IllegalStateException("a request could not be sent", cause);
    }
    String message = cause.getMessage() == null ? "" : ": " + cause.getMessage();
    return Reply.lost(node + ": " + cause.getClass().getSimpleName() + message, !unsent);
  }
}
