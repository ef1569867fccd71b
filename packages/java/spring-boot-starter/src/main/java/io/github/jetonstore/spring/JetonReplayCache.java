package io.github.jetonstore.spring;

import io.github.jetonstore.Answer;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.Tenant;
import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.concurrent.Callable;
import org.springframework.cache.Cache;
import org.springframework.cache.support.SimpleValueWrapper;
import org.springframework.security.oauth2.jwt.DPoPProofReplayValidator;
import org.springframework.security.oauth2.jwt.DPoPProofReplayValidator.CacheValue;

/**
 * Remembers used DPoP proofs for all instances of a server: the cache of a {@link
 * DPoPProofReplayValidator}, which uses only {@link #putIfAbsent}.
 */
public final class JetonReplayCache implements Cache {
  private static final String KIND = "spring:dpop-proof";

  /** The allowed clock skew between this server and the cluster. */
  private static final Duration CLOCK_SKEW = Duration.ofMinutes(1);

  private final Tenant tenant;

  /**
   * Creates the cache.
   *
   * @param tenant the tenant to use
   */
  public JetonReplayCache(Tenant tenant) {
    this.tenant = Objects.requireNonNull(tenant, "tenant").strict();
  }

  /**
   * Records the use of a proof.
   *
   * @param key the proof's id
   * @param value the validator's description of the proof
   * @return null if the proof is new, or its value if it was used before or has expired
   * @throws io.github.jetonstore.JetonException if the request fails or times out
   */
  @Override
  public ValueWrapper putIfAbsent(Object key, Object value) {
    CacheValue proof = (CacheValue) value;
    RecordKey id = RecordKey.of(KIND, (String) key);
    Instant end = proof.getExpiresAt().plus(CLOCK_SKEW);
    Answer<?> answer =
        tenant.records().seenOnce(id, proof.getJwkThumbprint(), end, issuedAt(proof));
    if (answer.isRefusedWith(Refusal.Code.REPLAY, Refusal.Code.EXPIRED)) {
      return new SimpleValueWrapper(value);
    }
    answer.orElseThrow();
    return null;
  }

  /**
   * Returns the time of issue to report to the cluster for a DPoP proof, normally its {@code iat}.
   * The cluster assumes that a proof is never accepted more than a minute before that time. If
   * Spring's validator allows more clock skew than a minute, the excess is subtracted from {@code
   * iat}.
   */
  private static Instant issuedAt(CacheValue proof) {
    Duration excess = Duration.between(proof.getIssuedAt(), proof.getExpiresAt()).minus(CLOCK_SKEW);
    return excess.isNegative() ? proof.getIssuedAt() : proof.getIssuedAt().minus(excess);
  }

  @Override
  public String getName() {
    return KIND;
  }

  @Override
  public Object getNativeCache() {
    return tenant;
  }

  @Override
  public ValueWrapper get(Object key) {
    throw unsupported();
  }

  @Override
  public <T> T get(Object key, Class<T> type) {
    throw unsupported();
  }

  @Override
  public <T> T get(Object key, Callable<T> valueLoader) {
    throw unsupported();
  }

  @Override
  public void put(Object key, Object value) {
    throw unsupported();
  }

  @Override
  public void evict(Object key) {
    throw unsupported();
  }

  @Override
  public void clear() {
    throw unsupported();
  }

  private static UnsupportedOperationException unsupported() {
    return new UnsupportedOperationException("this cache only reports whether a proof was used");
  }
}
