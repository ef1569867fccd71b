package io.github.jetonstore.keycloak;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import java.time.Duration;

/**
 * The Jeton session or family that represents a Keycloak user session or client session. Its
 * lifetimes are fixed at creation, so it is replaced if Keycloak's timeouts grow.
 */
@JsonIgnoreProperties(ignoreUnknown = true)
final class Mirror {
  public String id;

  /**
   * The newest refresh token of the Jeton family. It is never sent to an OAuth client: this
   * extension only rotates it to reset the family's idle timeout, and to record a refresh.
   */
  public String token;

  /**
   * The name that the family's OAuth client had when the family was created. The client may have
   * been renamed since.
   */
  public String client;

  /** Whether the family's token has been rotated. */
  public boolean isRotated;

  /** The id of the session that this session has replaced, or null. */
  public String predecessor;

  /**
   * The replaced session to which this family is still bound, or null. A suspended family can't be
   * replaced with its session, so that session stays active until the family has moved.
   */
  public Mirror formerSession;

  public long idleS;
  public long renewedAt;
  public long endsAt;

  /**
   * Describes a Jeton session or family that starts now. It expires shortly after the Keycloak
   * session that it represents, unless the tenant's maximum lifetime is shorter.
   */
  static Mirror of(String id, Timeouts timeouts) {
    Mirror mirror = new Mirror();
    mirror.id = id;
    mirror.renewedAt = Entity.now();
    mirror.idleS = idleS(timeouts);
    long remainingS = Math.max(0, timeouts.endsAt() - mirror.renewedAt);
    mirror.endsAt =
        mirror.renewedAt + Math.min(remainingS + Entity.EXPIRY_MARGIN_S, lifetimeMaxS());
    return mirror;
  }

  private static long idleS(Timeouts timeouts) {
    return Math.min(
        timeouts.idleS() + Entity.EXPIRY_MARGIN_S, SealedRecords.LIFETIME_MAX.toSeconds());
  }

  private static long lifetimeMaxS() {
    return JetonStoreFactory.running().lifetimeLimit().seconds();
  }

  Duration lifetime() {
    return Duration.ofSeconds(endsAt - renewedAt);
  }

  Duration idle() {
    return Duration.ofSeconds(idleS);
  }

  /** Returns when the Jeton session or family expires unless it is renewed, in Unix seconds. */
  long end() {
    return Math.min(endsAt, renewedAt + idleS);
  }

  boolean isTooShort(Timeouts timeouts) {
    long needed = Math.min(timeouts.end(), Entity.now() + lifetimeMaxS() * 9 / 10);
    return idleS < idleS(timeouts) || endsAt < needed;
  }

  boolean isTooLong(Timeouts timeouts) {
    return idleS > idleS(timeouts);
  }

  /**
   * Returns whether the idle timeout in Jeton should be reset because the Keycloak session was
   * used. Uses soon after the last reset are skipped, because each reset of a family is a rotation,
   * which Jeton rate-limits.
   */
  boolean needsRenewal(Timeouts timeouts) {
    return Math.min(timeouts.usedAt(), Entity.now()) - renewedAt >= Entity.EXPIRY_MARGIN_S / 2;
  }
}
