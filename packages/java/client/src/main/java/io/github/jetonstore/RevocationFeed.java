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
 * Streams a tenant's revocations in order, without gaps or duplicates. If a stream breaks or times
 * out, the feed resumes at another node, and retries indefinitely.
 */
final class RevocationFeed implements AutoCloseable {
  /** The cursor for a feed that skips existing revocations, and delivers only future ones. */
  static final String NOW = "";

  /** The cursor that starts with a snapshot of all revocations in force. */
  static final String SNAPSHOT = "snapshot";

  private static final long STREAM_IDLE_TIMEOUT_MS = 3_000;
  private static final long BACKOFF_FIRST_MS = 50;
  private static final long BACKOFF_MAX_MS = 5_000;

  private final Scope scope;
  private final Nodes nodes;
  private String cursor;
  private URI node;
  private volatile EventStream stream;
  private List<JsonObject> snapshot;
  private int failures;
  private volatile boolean closed;

  RevocationFeed(Scope scope, String cursor) {
    this.scope = scope;
    this.nodes = scope.caller().nodes;
    this.cursor = cursor;
  }

  /**
   * A snapshot, a single notice or a heartbeat.
   *
   * @param notices the notices, or an empty list for a heartbeat
   * @param position the position up to which all revocations have arrived
   * @param at the cluster's time at that position. A revocation's time may be ahead after a clock
   *     jump
   * @param isSnapshot whether these notices replace all earlier ones
   * @param heartbeat the heartbeat, or null if the update has notices
   */
  record Update(
      List<RevocationNotice> notices,
      long position,
      Instant at,
      boolean isSnapshot,
      Heartbeat heartbeat) {}

  /**
   * A heartbeat, which reports how far back the feed's revocations reach.
   *
   * @param horizonUnixMs the feed may lack the revocations of tokens that were issued before this
   *     time
   * @param horizonPosition the same limit as a log position, for tokens without a time of issue
   * @param formedUnixMs when the cluster was formed. The position in an older token may refer to
   *     the log of a previous cluster
   * @param isIncomplete whether a background sweep is still writing the events of a revocation
   */
  record Heartbeat(
      long horizonUnixMs, long horizonPosition, long formedUnixMs, boolean isIncomplete) {
    boolean isTokenTooOldToCheck(AccessClaims claims) {
      if (claims.issuedAt().isPresent()) {
        long limitMs = Math.max(horizonUnixMs, claims.position().isPresent() ? formedUnixMs : 0);
        return limitMs > 0 && claims.issuedAt().get().isBefore(Instant.ofEpochMilli(limitMs));
      }
      return claims.position().isPresent()
          && Long.compareUnsigned(claims.position().getAsLong(), horizonPosition) < 0;
    }
  }

  /**
   * Blocks until the next update. Returns null once the feed or the client is closed.
   *
   * @throws JetonException if the tenant doesn't exist, the cursor is invalid, or the credentials
   *     are rejected
   */
  Update next() throws InterruptedException {
    while (isOpen()) {
      if (stream == null) {
        node = nodes.current(scope.caller()::run);
        stream = new EventStream(nodes.transport, node, path());
      }

      EventStream.Event event = stream.next(STREAM_IDLE_TIMEOUT_MS);
      if (event == null) {
        failOver(stream.endReason);
        continue;
      }

      Update update = handleEvent(event);
      if (update != null) {
        failures = 0;
        // Keep discovering members even if the client makes no other calls.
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

  private Update handleEvent(EventStream.Event event) throws InterruptedException {
    JsonObject data = event.data();
    String before = cursor;
    if (!event.id().isEmpty()) {
      cursor = event.id();
    }

    switch (event.name()) {
      case "snapshot" -> snapshot = new ArrayList<>();
      case "revocation" -> {
        if (snapshot == null) {
          RevocationNotice notice = RevocationNotice.of(data, Snapshot.NONE, cursor);
          return new Update(List.of(notice), notice.position(), notice.at(), false, null);
        }

        snapshot.add(data);
      }
      case "complete" -> {
        return finishSnapshot(data.number("position"));
      }
      case "fresh" -> {
        Heartbeat heartbeat =
            new Heartbeat(
                data.number("horizonUnixMs"),
                data.number("horizonPosition"),
                data.number("formedUnixMs"),
                data.flag("incomplete"));
        return new Update(List.of(), data.number("position"), cursorTime(), false, heartbeat);
      }
      case "problem" -> {
        // After status 429 or 5xx, try another node. Any other status is a rejection, which is
        // final unless the credential files have changed.
        long status = data.number("status");
        if (status < 500 && status != 429 && !nodes.transport.renewCredentials()) {
          disconnect();
          // For a watch, NOT_FOUND can only refer to the tenant.
          String reason = data.text("reason").replace("NOT_FOUND", "TENANT_UNKNOWN");
          throw new JetonException(reason, data.text("detail"), false, true);
        }

        failOver(data.text("detail"));
      }
      case "end" -> failOver(data.text("detail"));
      case "started", "compacted" -> {
        // These events need no action. "started" only carries a cursor, and "compacted" only
        // announces the snapshot that follows.
      }
      default -> {
        // An unknown event may be a revocation, so the cursor must not advance past it.
        cursor = before;
        failOver("it has sent the unknown event " + event.name());
      }
    }
    return null;
  }

  private Update finishSnapshot(long position) {
    if (snapshot.isEmpty()) {
      // Deliver one notice without changes, so that the consumer discards its earlier revocations
      // even though the snapshot is empty.
      JsonObject at = new JsonObject().put("position", position).put("atUnixMs", cursorTime());
      snapshot.add(new JsonObject().put("at", at));
    }

    List<RevocationNotice> notices = new ArrayList<>();
    for (JsonObject event : snapshot) {
      // Only the snapshot's last notice gets the real cursor. A watch that resumes from an earlier
      // notice must fetch the snapshot again, or it would miss the remaining revocations.
      String next = notices.size() == snapshot.size() - 1 ? cursor : SNAPSHOT;
      notices.add(
          RevocationNotice.of(event, notices.isEmpty() ? Snapshot.FIRST : Snapshot.MORE, next));
    }
    snapshot = null;
    return new Update(notices, position, cursorTime(), true, null);
  }

  /** Returns the cursor's time. A cursor consists of the cluster's id, a position and a time. */
  private Instant cursorTime() {
    String[] parts = cursor.split("\\.");
    return parts.length == 3 ? Instant.ofEpochMilli(Long.parseLong(parts[2])) : Instant.EPOCH;
  }

  private String path() {
    String from = cursor.equals(NOW) ? "" : "&from=" + encoded(cursor);
    String query = cursor.equals(SNAPSHOT) ? "&snapshot=true" : from;
    return "/v1/WatchService/Watch?tenant=" + encoded(scope.tenant()) + query;
  }

  private static String encoded(String text) {
    return URLEncoder.encode(text, StandardCharsets.UTF_8);
  }

  /** Fails over after a backoff with jitter, so that watchers don't reconnect together. */
  private void failOver(String cause) throws InterruptedException {
    disconnect();
    if (isOpen()) {
      nodes.failOver(node, null, "a watch lost its stream: " + cause);
      long bound = Math.min(BACKOFF_FIRST_MS << Math.min(failures++, 10), BACKOFF_MAX_MS);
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
