package io.github.jetonstore.spring;

import static io.github.jetonstore.spring.JetonOAuth2AuthorizationService.valueIfActive;

import io.github.jetonstore.Digest;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Records;
import io.github.jetonstore.Roots;
import io.github.jetonstore.StoredRecord;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Optional;

/**
 * Stores a login record for each {@link BrowserLogin}, if {@code jeton.owners} is set. The web
 * session holds the record's id. A login whose record is missing has ended, even if the cluster no
 * longer knows why.
 */
final class SessionRecords {
  static final String KIND = "spring:web-session";

  /**
   * How much longer a record's idle timeout is than its web session's. The record's idle time
   * counts from the start of a request, and the session's from the end, so the record would
   * otherwise expire first.
   */
  private static final Duration IDLE_MARGIN = Duration.ofMinutes(10);

  private final JetonOAuth2AuthorizationService authorizations;
  private final Records records;

  SessionRecords(JetonOAuth2AuthorizationService authorizations) {
    this.authorizations = authorizations;
    this.records = authorizations.tenant().records();
  }

  /**
   * Stores a login, and returns false if it is already revoked or its user is suspended.
   *
   * @param cookie the record of the remember-me cookie that has restored the login, or null
   */
  boolean store(
      String id,
      HttpServletRequest request,
      HttpSession session,
      String user,
      long authenticatedAt,
      RecordKey cookie) {
    NewRecord record =
        record(id, user, idleTimeout(session))
            .login(authorizations.address(CurrentRequest.get().orElse(request)))
            .authenticatedAt(authenticatedAt);
    if (cookie != null) {
      record.madeFrom(cookie).indexKey(cookie.digest());
    }
    return valueIfActive(records.put(record)).isPresent();
  }

  /** Extends a record by its session's timeout. Returns false if the login has ended. */
  boolean renew(String id, HttpSession session) {
    StoredRecord stored = valueIfActive(records.get(key(id))).orElse(null);
    if (stored == null) {
      return valueIfActive(records.includingSuspended().get(key(id))).isPresent();
    }
    Duration idle = idleTimeout(session);
    if (!idle.toString().equals(new String(stored.value(), StandardCharsets.UTF_8))) {
      NewRecord changed = record(id, stored.roots().subject(), idle).login("");
      stored.indexKeys().forEach(changed::indexKey);
      // Ignore a refusal. The next request either finds that the login has ended, or tries this
      // change again.
      records.put(changed.ifVersion(stored.version()));
    }
    return true;
  }

  void end(String id) {
    records.delete(key(id)).orElseThrow();
  }

  /** Ends the logins that a remember-me cookie has restored, except the one with the given id. */
  void endRestored(Digest cookie, Optional<String> spared) {
    RecordKey sparedKey = spared.map(SessionRecords::key).orElse(null);
    records
        .includingSuspended()
        .find(new RecordKey(KIND, cookie))
        .filter(record -> !record.key().equals(sparedKey))
        .forEach(record -> records.delete(record.key()).orElseThrow());
  }

  private static NewRecord record(String id, String user, Duration idle) {
    // Also store the idle timeout as the record's value, so that renew can detect a changed
    // timeout. The cluster doesn't return a record's idle timeout in a read.
    return new NewRecord(key(id))
        .roots(Roots.NONE.withSubject(user))
        .lifetime(JetonOAuth2AuthorizationService.LIFETIME_MAX)
        .idle(idle)
        .value(idle.toString());
  }

  private static Duration idleTimeout(HttpSession session) {
    int seconds = session.getMaxInactiveInterval();
    Duration idle = IDLE_MARGIN.plusSeconds(seconds);
    Duration max = JetonOAuth2AuthorizationService.LIFETIME_MAX;
    return seconds > 0 && idle.compareTo(max) < 0 ? idle : max;
  }

  private static RecordKey key(String id) {
    return RecordKey.of(KIND, id);
  }
}
