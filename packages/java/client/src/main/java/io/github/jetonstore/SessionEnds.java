package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;

/**
 * When a new session ends.
 *
 * @param expiresAt in any case
 * @param idleExpiresAt if it isn't touched before
 */
public record SessionEnds(Instant expiresAt, Instant idleExpiresAt) {
  static SessionEnds of(JsonObject response) {
    JsonObject json = Step.outcome(response, "created");
    return new SessionEnds(json.instant("expiresAtUnixMs"), json.instant("idleExpiresAtUnixMs"));
  }
}
