package io.github.jetonstore.spring;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Digest;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal.Code;
import io.github.jetonstore.Roots;
import io.github.jetonstore.Step;
import io.github.jetonstore.StoredRecord;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.Transaction;
import io.github.jetonstore.TransactionResult;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import java.util.Set;

/**
 * Stores a login record for each of Spring's remember-me cookies, which themselves stay unchanged.
 *
 * <p>A second record, without any personal data, marks the cookie as known. If a known cookie has
 * no login record, its login has ended. This holds even after erasing the user's data has removed
 * her revocation. An unknown cookie was issued under an earlier release, or a logout of all users
 * has ended both of its records. Its age is unknown, so every revocation of its user applies to it.
 */
final class RememberedLogins {
  private static final String LOGIN_KIND = "spring:remember-me";
  static final String KNOWN_KIND = "spring:known-cookie";
  private static final Set<Code> ENDED_OR_SUSPENDED =
      Set.of(Code.NOT_FOUND, Code.REVOKED, Code.EXPIRED, Code.SUSPENDED);

  private final JetonOAuth2AuthorizationService authorizations;
  private final Tenant tenant;

  RememberedLogins(JetonOAuth2AuthorizationService authorizations) {
    this.authorizations = authorizations;
    this.tenant = authorizations.tenant();
  }

  boolean isKnown(Digest cookie) {
    return get(new RecordKey(KNOWN_KIND, cookie)).isPresent();
  }

  /** Returns a cookie's login if it is active or suspended. */
  Optional<StoredRecord> find(Digest cookie) {
    return get(key(cookie));
  }

  static RecordKey key(Digest cookie) {
    return new RecordKey(LOGIN_KIND, cookie);
  }

  private Optional<StoredRecord> get(RecordKey key) {
    return JetonOAuth2AuthorizationService.valueIfActive(
        tenant.records().includingSuspended().get(key));
  }

  /**
   * Stores a cookie's login, unless the cluster refuses because the login has ended or is
   * suspended.
   *
   * @param previous the login that the cookie continues, or null
   * @return whether the login was stored
   * @throws JetonException if the write fails for any other reason
   */
  boolean store(
      Digest cookie, String user, long authenticatedAt, Duration lifetime, StoredRecord previous) {
    Instant end = JetonOAuth2AuthorizationService.capAtMaxLifetime(Instant.now().plus(lifetime));
    NewRecord login =
        new NewRecord(key(cookie))
            .roots(Roots.NONE.withSubject(user))
            .login(authorizations.address())
            .authenticatedAt(authenticatedAt)
            .expiresAt(end);
    if (previous != null) {
      login.madeFrom(previous.key());
    }
    NewRecord known = new NewRecord(new RecordKey(KNOWN_KIND, cookie)).expiresAt(end);
    Transaction steps = new Transaction().then(Step.putRecord(login), Step.putRecord(known));
    TransactionResult result = tenant.transact(steps);
    if (result instanceof TransactionResult.Stopped stopped
        && ENDED_OR_SUSPENDED.contains(stopped.refusal().code())) {
      return false;
    }
    result.orElseThrow();
    return true;
  }

  Access check(String user, long authenticatedAt) {
    return tenant
        .access()
        .check(AccessClaims.of(user, "").withPosition(authenticatedAt))
        .orElseThrow();
  }

  void end(Digest cookie) {
    // Read first, so that an invented cookie causes no write.
    find(cookie).ifPresent(login -> tenant.records().delete(login.key()).orElseThrow());
  }
}
