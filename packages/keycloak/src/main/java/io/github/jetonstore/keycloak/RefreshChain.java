package io.github.jetonstore.keycloak;

import java.util.List;
import java.util.TreeMap;
import org.keycloak.models.RealmModel;

/**
 * Tracks which tokens of a chain are spent. A chain is an initial refresh token and all its
 * successors. Each token carries its generation number. Parallel refreshes get different successors
 * of the same generation, and using one of them spends them all.
 *
 * <p>A token's grace begins only once a server has responded to its refresh. So a refresh that was
 * stored, but failed in an outage, can be repeated however long the outage lasts.
 */
final class RefreshChain extends Entity {
  static final Kind<RefreshChain> KIND = new Kind<>("keycloak:chain", RefreshChain.class);

  private static final int GRACES_MAX = 16;

  /**
   * The highest generation of refresh token that has been spent, or -1 if no token is spent yet.
   */
  public long spent = -1;

  /**
   * How many times the most recently spent generation was accepted again after its grace period.
   * Keycloak's setting "Refresh token max reuse" limits this count.
   */
  public int reuses;

  /** The start of each recent generation's grace period, in Unix milliseconds. */
  public TreeMap<Long, Long> graces = new TreeMap<>();

  /** The time by which all spent tokens of this chain have expired, in Unix seconds. */
  public long endsAt;

  /** The status of a presented token. */
  enum TokenStatus {
    /** The token has not been used yet. */
    UNSPENT,
    /**
     * The token is spent, but the grace period or the realm's reuse limit allows another refresh.
     */
    REPEATED,
    /**
     * The token is refused, but the login stays active. Typically the token is within its grace
     * period, but its successor is already spent.
     */
    SUPERSEDED,
    /** The token was reused after its grace, which ends the client session. */
    STOLEN
  }

  /** The configured limits on reusing a spent token. */
  record ReusePolicy(long graceMs, int reuses) {}

  TokenStatus classify(long generation, ReusePolicy policy, long nowMs) {
    if (generation > spent) {
      return TokenStatus.UNSPENT;
    }
    boolean hasGrace = hasGrace(generation, policy, nowMs);
    if (generation == spent && (hasGrace || reuses < policy.reuses())) {
      return TokenStatus.REPEATED;
    }
    return hasGrace ? TokenStatus.SUPERSEDED : TokenStatus.STOLEN;
  }

  private boolean hasGrace(long generation, ReusePolicy policy, long nowMs) {
    Long startedAtMs = graces.get(generation);
    return policy.graceMs() > 0
        && (startedAtMs == null ? generation == spent : nowMs < startedAtMs + policy.graceMs());
  }

  /**
   * Records that a token of the given generation is used for a refresh. Returns false if the
   * refresh must be refused.
   */
  boolean spend(long generation, ReusePolicy policy, long nowMs) {
    TokenStatus status = classify(generation, policy, nowMs);
    if (status == TokenStatus.UNSPENT) {
      beginGrace(spent, nowMs);
      spent = generation;
      reuses = 0;
      graces.values().removeIf(startedAtMs -> startedAtMs + policy.graceMs() <= nowMs);
      graces.headMap(generation - GRACES_MAX).clear();
    } else if (status == TokenStatus.REPEATED && !hasGrace(generation, policy, nowMs)) {
      reuses++;
    }
    return status == TokenStatus.UNSPENT || status == TokenStatus.REPEATED;
  }

  /**
   * Starts the grace period of a spent generation. Call it once the successor token was sent to the
   * OAuth client. Returns whether this object has changed.
   */
  boolean beginGrace(long generation, long nowMs) {
    return generation == spent && spent >= 0 && graces.putIfAbsent(generation, nowMs) == null;
  }

  @Override
  List<String> indexKeys() {
    return List.of();
  }

  @Override
  long end(RealmModel realm) {
    return endsAt;
  }
}
