package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;

/**
 * The expiry times of a new session.
 *
 * @param expiresAt the absolute expiry time
 * @param idleExpiresAt the expiry time if there is no further activity
 */
public record SessionEnds(Instant expiresAt, Instant idleExpiresAt) {
  static SessionEnds of(JsonObject response) {
    JsonObject json = Step.outcome(response, "created");
    return new SessionEnds(json.instant("expiresAtUnixMs"), json.instant("idleExpiresAtUnixMs"));
  }
}
