package io.github.jetonstore.keycloak;

import java.util.List;
import java.util.TreeMap;
import org.keycloak.models.RealmModel;

/**
 * Which refresh tokens of one chain are spent. Each token carries its generation, and parallel
 * refreshes get successors of the same generation. Using one of them spends all.
 *
 * <p>A token's grace begins only once a server has responded to its refresh. So a refresh that was
 * stored, but failed in an outage, can be repeated however long the outage lasts.
 */
final class RefreshChain extends Entity {
  static final Kind<RefreshChain> KIND = new Kind<>("keycloak:chain", RefreshChain.class);

  private static final int GRACES_MAX = 16;

  /** The newest generation that was presented. */
  public long spent = -1;

  /** How often it was accepted after its grace, as "Refresh token max reuse" allows. */
  public int reuses;

  /** When the graces of the newest generations began, in milliseconds since 1970. */
  public TreeMap<Long, Long> graces = new TreeMap<>();

  /** When the last spent token expires, in seconds since 1970. */
  public long endsAt;

  /** What a presented token is. */
  enum Standing {
    /** It is the newest one. */
    UNSPENT,
    /** It is spent, but gets another successor. */
    REPEATED,
    /** It is within its grace, but its successor is spent, too. The login continues. */
    SUPERSEDED,
    /** It is spent, and ends the login. */
    STOLEN
  }

  /** What the settings allow a spent token. */
  record Allowance(long graceMs, int reuses) {}

  Standing judge(long generation, Allowance allowed, long nowMs) {
    if (generation > spent) {
      return Standing.UNSPENT;
    }
    boolean hasGrace = hasGrace(generation, allowed, nowMs);
    if (generation == spent && (hasGrace || reuses < allowed.reuses())) {
      return Standing.REPEATED;
    }
    return hasGrace ? Standing.SUPERSEDED : Standing.STOLEN;
  }

  private boolean hasGrace(long generation, Allowance allowed, long nowMs) {
    Long began = graces.get(generation);
    return allowed.graceMs() > 0
        && (began == null ? generation == spent : nowMs < began + allowed.graceMs());
  }

  /** Notes a refresh. Returns false if the token gets no successor. */
  boolean spend(long generation, Allowance allowed, long nowMs) {
    Standing standing = judge(generation, allowed, nowMs);
    if (standing == Standing.UNSPENT) {
      beginGrace(spent, nowMs);
      spent = generation;
      reuses = 0;
      graces.values().removeIf(began -> began + allowed.graceMs() <= nowMs);
      graces.headMap(generation - GRACES_MAX).clear();
    } else if (standing == Standing.REPEATED && !hasGrace(generation, allowed, nowMs)) {
      reuses++;
    }
    return standing == Standing.UNSPENT || standing == Standing.REPEATED;
  }

  /** Notes that a successor was handed out. Returns whether that is news. */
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
