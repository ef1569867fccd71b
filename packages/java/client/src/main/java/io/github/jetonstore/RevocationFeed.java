package io.github.jetonstore;

import io.github.jetonstore.RevocationNotice.Snapshot;
import io.github.jetonstore.json.JsonObject;
import java.net.URI;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;

/**
 * All revocations of a tenant, from one node after the other, without a gap, a repetition or a
 * change of order. It never gives up: if a stream breaks or falls silent, it continues at another
 * node.
 */
final class RevocationFeed implements AutoCloseable {
  /** Begins with what happens from now on. */
  static final String NOW = "";

  /** Begins with everything that is in force. */
  static final String SNAPSHOT = "snapshot";

  private static final long SILENCE_MAX_MS = 3_000;
  private static final long PAUSE_FIRST_MS = 50;
  private static final long PAUSE_MAX_MS = 5_000;

  private final Scope scope;
  private final Nodes nodes;
  private String place;
  private URI node;
  private volatile EventStream stream;
  private List<JsonObject> snapshot;
  private int failures;
  private volatile boolean closed;

  RevocationFeed(Scope scope, String place) {
    this.scope = scope;
    this.nodes = scope.caller().nodes;
    this.place = place;
  }

  /**
   * News of the feed.
   *
   * @param notices of a whole snapshot, or one. Empty: there is nothing new
   * @param position everything up to here has arrived
   * @param at the time of that position, by the cluster's clock. That of a revocation may be too
   *     late, if the clock has jumped
   * @param isSnapshot whether these notices replace all earlier ones
   * @param echo what the node reports about the feed. Null unless there are no notices
   */
  record Update(
      List<RevocationNotice> notices, long position, Instant at, boolean isSnapshot, Echo echo) {}

  /**
   * What the feed can't decide.
   *
   * @param horizonUnixMs the feed may lack the revocations of tokens that were issued earlier
   * @param horizonPosition that limit for tokens without a time of issue
   * @param formedUnixMs a token with a position that was issued earlier may be a lost cluster's
   * @param isIncomplete whether a sweep has yet to write the events of a revocation
   */
  record Echo(long horizonUnixMs, long horizonPosition, long formedUnixMs, boolean isIncomplete) {
    boolean isBehindHorizon(AccessClaims claims) {
      if (claims.issuedAt().isPresent()) {
        long limitMs = Math.max(horizonUnixMs, claims.position().isPresent() ? formedUnixMs : 0);
        return limitMs > 0 && claims.issuedAt().get().isBefore(Instant.ofEpochMilli(limitMs));
      }
      return claims.position().isPresent()
          && Long.compareUnsigned(claims.position().getAsLong(), horizonPosition) < 0;
    }
  }

  /**
   * Waits for the next news; null once the feed or the client is closed.
   *
   * @throws JetonException if there is no such tenant, the place is none, or the caller is rejected
   */
  Update next() throws InterruptedException {
    while (isOpen()) {
      if (stream == null) {
        node = nodes.current(scope.caller()::run);
        stream = new EventStream(nodes.transport, node, path());
      }
      EventStream.Event event = stream.next(SILENCE_MAX_MS);
      if (event == null) {
        leave(stream.trouble);
        continue;
      }
      Update update = take(event);
      if (update != null) {
        failures = 0;
        // A client that only watches must look around, too.
        nodes.current(scope.caller()::run);
        return update;
      }
    }
    disconnect();
    return null;
  }

  private boolean isOpen() {
    return !closed && !scope.caller().isClosed();
  }

  private Update take(EventStream.Event event) throws InterruptedException {
    JsonObject data = event.data();
    String before = place;
    if (!event.id().isEmpty()) {
      place = event.id();
    }
    switch (event.name()) {
      case "snapshot" -> snapshot = new ArrayList<>();
      case "revocation" -> {
        if (snapshot == null) {
          RevocationNotice notice = RevocationNotice.of(data, Snapshot.NONE, place);
          return new Update(List.of(notice), notice.position(), notice.at(), false, null);
        }
        snapshot.add(data);
      }
      case "complete" -> {
        return complete(data.number("position"));
      }
      case "fresh" -> {
        Echo echo =
            new Echo(
                data.number("horizonUnixMs"),
                data.number("horizonPosition"),
                data.number("formedUnixMs"),
                data.flag("incomplete"));
        return new Update(List.of(), data.number("position"), time(), false, echo);
      }
      case "problem" -> {
        // A full node is left for another one. Rejected callers may have a new key by now.
        long status = data.number("status");
        if (status < 500 && status != 429 && !nodes.transport.renewCredentials()) {
          disconnect();
          // The tenant is all that a watch looks up.
          String reason = data.text("reason").replace("NOT_FOUND", "TENANT_UNKNOWN");
          throw new JetonException(reason, data.text("detail"), false, true);
        }
        leave(data.text("detail"));
      }
      case "end" -> leave(data.text("detail"));
      case "started", "compacted" -> {
        // "started" has only a place. After "compacted" comes a snapshot.
      }
      default -> {
        // It may have revoked anything, so the feed must not get past it.
        place = before;
        leave("it has sent the unknown event " + event.name());
      }
    }
    return null;
  }

  private Update complete(long position) {
    if (snapshot.isEmpty()) {
      // An empty snapshot also replaces all earlier notices.
      JsonObject at = new JsonObject().put("position", position).put("atUnixMs", time());
      snapshot.add(new JsonObject().put("at", at));
    }
    List<RevocationNotice> whole = new ArrayList<>();
    for (JsonObject event : snapshot) {
      // Without the rest, a process that continues at an earlier notice would miss revocations.
      String next = whole.size() == snapshot.size() - 1 ? place : SNAPSHOT;
      whole.add(RevocationNotice.of(event, whole.isEmpty() ? Snapshot.FIRST : Snapshot.MORE, next));
    }
    snapshot = null;
    return new Update(whole, position, time(), true, null);
  }

  /** A place consists of the cluster's id, a position and its time. */
  private Instant time() {
    String[] parts = place.split("\\.");
    return parts.length == 3 ? Instant.ofEpochMilli(Long.parseLong(parts[2])) : Instant.EPOCH;
  }

  private String path() {
    String from = place.equals(NOW) ? "" : "&from=" + encoded(place);
    String query = place.equals(SNAPSHOT) ? "&snapshot=true" : from;
    return "/v1/WatchService/Watch?tenant=" + encoded(scope.tenant()) + query;
  }

  private static String encoded(String text) {
    return URLEncoder.encode(text, StandardCharsets.UTF_8);
  }

  /** The pause is random, so that the watchers of a failed node don't return together. */
  private void leave(String cause) throws InterruptedException {
    disconnect();
    if (isOpen()) {
      nodes.leave(node, null, "a watch lost its stream: " + cause);
      long bound = Math.min(PAUSE_FIRST_MS << Math.min(failures++, 10), PAUSE_MAX_MS);
      Thread.sleep(ThreadLocalRandom.current().nextLong(bound));
    }
  }

  private void disconnect() {
    if (stream != null) {
      stream.close();
    }
    stream = null;
    snapshot = null;
  }

  @Override
  public void close() {
    closed = true;
    EventStream open = stream;
    if (open != null) {
      open.close();
    }
  }
}
