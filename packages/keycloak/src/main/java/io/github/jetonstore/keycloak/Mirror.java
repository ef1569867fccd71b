package io.github.jetonstore.keycloak;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import java.time.Duration;

/**
 * A session or family in Jeton that stands for a login of Keycloak, or for one OAuth client's part
 * of it. Jeton fixes its lifetimes at its creation, so it is replaced if Keycloak's grow.
 */
@JsonIgnoreProperties(ignoreUnknown = true)
final class Mirror {
  public String id;

  /** A family's newest token. It is rotated to renew the family, and no OAuth client has it. */
  public String token;

  /** The OAuth client's name when the family was created. */
  public String client;

  public long idleS;
  public long renewedAt;
  public long endsAt;

  /** One that begins now, and outlasts what it stands for by a little. */
  static Mirror of(String id, Timeouts timeouts) {
    Mirror mirror = new Mirror();
    mirror.id = id;
    mirror.renewedAt = Entity.now();
    mirror.idleS = idleS(timeouts);
    long left = Math.max(0, timeouts.endsAt() - mirror.renewedAt);
    mirror.endsAt = mirror.renewedAt + Math.min(left + Entity.SLACK_S, lifetimeMaxS());
    return mirror;
  }

  private static long idleS(Timeouts timeouts) {
    return Math.min(timeouts.idleS() + Entity.SLACK_S, SealedRecords.LIFETIME_MAX.toSeconds());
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

  /** When Jeton lets it expire, in seconds since 1970. */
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

  /** Not every use renews it, because Jeton limits how fast a family rotates. */
  boolean needsRenewal(Timeouts timeouts) {
    return Math.min(timeouts.usedAt(), Entity.now()) - renewedAt >= Entity.SLACK_S / 2;
  }
}
