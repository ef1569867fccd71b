package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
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
import java.nio.channels.UnresolvedAddressException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLHandshakeException;

/**
 * The nodes that a client may use, and the connections to them.
 *
 * <p>One of them is current, and gets all calls. If it fails, the next one takes its place. Once a
 * second, a client that is in use asks for the cluster's status. It learns the members, which it
 * uses if its endpoints fail. It also goes to the leader if that is an endpoint: this spares a step
 * between nodes.
 */
final class Nodes {
  /** How long an address that didn't answer is avoided. */
  private static final long AVOIDED_MS = 5_000;

  private static final long LOOK_EVERY_MS = 1_000;
  private static final long LOOK_MS = 3_000;

  /** The node's own answer to a deadline is worth waiting for. */
  private static final long LAST_WORD_MS = 50;

  private final List<URI> endpoints;
  private final Map<URI, Long> avoidedUntil = new HashMap<>();
  private final Duration connectTimeout;
  private final boolean preferLeader;
  private final boolean onlyEndpoints;
  private final Credentials credentials;
  private final AtomicLong lookedAt = new AtomicLong(MonotonicClock.now() - LOOK_EVERY_MS);
  private final Set<CompletableFuture<?>> unanswered = ConcurrentHashMap.newKeySet();
  private volatile HttpClient http;
  private volatile URI current;
  private List<URI> members = List.of();

  Nodes(
      List<URI> endpoints,
      Duration connectTimeout,
      boolean preferLeader,
      boolean onlyEndpoints,
      Credentials credentials) {
    this.endpoints = endpoints;
    this.connectTimeout = connectTimeout;
    this.preferLeader = preferLeader && endpoints.size() > 1;
    this.onlyEndpoints = onlyEndpoints;
    this.credentials = credentials;
    this.http = open();
    // Clients of one cluster spread over its nodes.
    this.current = endpoints.get(ThreadLocalRandom.current().nextInt(endpoints.size()));
  }

  /** The node to call now. */
  URI current() {
    lookAround();
    return current;
  }

  /**
   * Replaces a node that failed, unless that has happened already: by the leader that it named, if
   * that is one of the endpoints, else by the next one.
   */
  synchronized void leave(URI node, URI leader, String cause) {
    long now = MonotonicClock.now();
    avoidedUntil.values().removeIf(until -> until <= now);
    if (avoidedUntil.putIfAbsent(node, now + AVOIDED_MS) == null) {
      Log.warn("leaving the node " + node.getAuthority() + ": " + cause);
    }
    if (node.equals(current)) {
      current = leader == null || leader.equals(node) ? after(node) : leader;
    }
  }

  /** The next node in turn. Endpoints come first, since a member's address may be out of reach. */
  private URI after(URI node) {
    List<URI> turn = new ArrayList<>(endpoints);
    members.stream().filter(member -> !endpoints.contains(member)).forEach(turn::add);
    Collections.rotate(turn, -1 - turn.indexOf(node));
    return turn.stream()
        .filter(next -> !avoidedUntil.containsKey(next))
        .min(Comparator.comparing(next -> !endpoints.contains(next)))
        .orElse(turn.get(0));
  }

  /** The endpoint with this address; null if it is none. A failure could name any address. */
  URI endpoint(String address) {
    return endpoints.stream()
        .filter(endpoint -> endpoint.getAuthority().equalsIgnoreCase(address))
        .findFirst()
        .orElse(null);
  }

  /** Sends a call to a node, and waits so long for the answer. */
  Reply post(URI node, String path, byte[] body, long ms) throws InterruptedException {
    HttpRequest.Builder request = posting(body, ms);
    CallerSpan.addTo(request);
    CompletableFuture<HttpResponse<byte[]>> sent =
        send(node, path, request, BodyHandlers.ofByteArray());
    try {
      return read(sent.get(ms + LAST_WORD_MS, TimeUnit.MILLISECONDS));
    } catch (TimeoutException e) {
      return Reply.Failed.lost(node + " didn't answer in time", true);
    } catch (CancellationException e) {
      return lost(node, e);
    } catch (ExecutionException e) {
      return lost(node, e.getCause());
    } finally {
      sent.cancel(true);
    }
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
      JsonObject answer = JsonObject.read(response.body());
      return status == 200 ? new Reply.Answered(answer) : Reply.Failed.of(status, answer);
    } catch (IllegalArgumentException e) {
      // No node has said this, but a proxy on the way.
      return Reply.Failed.lost("HTTP status " + status + " from " + response.uri(), true);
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
      return Reply.Failed.lost("the client was closed", true);
    }
    if (!(cause instanceof IOException) && !unsent) {
      throw new IllegalStateException("a request could not be sent", cause);
    }
    String message = cause.getMessage() == null ? "" : ": " + cause.getMessage();
    return Reply.Failed.lost(node + ": " + cause.getClass().getSimpleName() + message, !unsent);
  }

  /** Asks for the status if that is due, in the background. If that fails, nothing changes. */
  void lookAround() {
    long before = lookedAt.get();
    long now = MonotonicClock.now();
    boolean isDue = (preferLeader || !onlyEndpoints) && now - before >= LOOK_EVERY_MS;
    if (isDue && lookedAt.compareAndSet(before, now)) {
      URI asked = current;
      HttpRequest.Builder request =
          posting(new JsonObject().write(), LOOK_MS).timeout(Duration.ofMillis(LOOK_MS));
      send(asked, "/admin/v1/ClusterService/GetStatus", request, BodyHandlers.ofByteArray())
          .thenAccept(response -> learn(JsonObject.read(response.body()), asked));
    }
  }

  private synchronized void learn(JsonObject status, URI asked) {
    List<URI> named = new ArrayList<>();
    for (JsonObject member : status.objects("members")) {
      try {
        URI node = Endpoint.of(member.text("clientAddress"), Endpoint.isSecure(asked.toString()));
        named.add(node);
        boolean leads = member.number("nodeId") == status.number("leaderId");
        // The client may have left that node since, for a reason that its status doesn't show.
        if (leads && preferLeader && endpoints.contains(node) && current.equals(asked)) {
          current = node;
        }
      } catch (IllegalArgumentException e) {
        // This member has no usable address.
      }
    }
    if (!onlyEndpoints && !named.isEmpty()) {
      members = named.stream().filter(credentials::maySendTo).toList();
    }
  }
}
