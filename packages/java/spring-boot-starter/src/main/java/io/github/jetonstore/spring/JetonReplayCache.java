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

  /** The clocks of this server and of the cluster may differ by so much. */
  private static final Duration CLOCKS = Duration.ofMinutes(1);

  private final Tenant tenant;

  /** The cache. */
  public JetonReplayCache(Tenant tenant) {
    this.tenant = Objects.requireNonNull(tenant, "tenant").strict();
  }

  /** Returns null if the proof is new, and its value if it was used before. */
  @Override
  public ValueWrapper putIfAbsent(Object key, Object value) {
    CacheValue proof = (CacheValue) value;
    RecordKey id = RecordKey.of(KIND, (String) key);
    Instant end = proof.getExpiresAt().plus(CLOCKS);
    Answer<?> answer =
        tenant.records().seenOnce(id, proof.getJwkThumbprint(), end, issuedAt(proof));
    if (answer.isRefusedWith(Refusal.Code.REPLAY, Refusal.Code.EXPIRED)) {
      return new SimpleValueWrapper(value);
    }
    answer.orElseThrow();
    return null;
  }

  /**
   * The cluster expects that no proof is used more than a minute before its time of issue. If the
   * validator tolerates more, the proof counts as that much older.
   */
  private static Instant issuedAt(CacheValue proof) {
    Duration excess = Duration.between(proof.getIssuedAt(), proof.getExpiresAt()).minus(CLOCKS);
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
