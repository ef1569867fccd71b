package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.Map;
import java.util.Optional;

/**
 * A single sign-on session.
 *
 * @param id its id ({@code sid})
 * @param subject the user's id ({@code sub})
 * @param device its device, or empty if there is none
 * @param attributes the application-defined names and values
 * @param payload the application's data, which listings omit
 * @param version the version as it was read, for conditional updates
 * @param clients how many clients it has
 * @param createdPosition the cluster's position at which it was created
 * @param createdAt when it was created
 * @param authenticatedAt the origin position: only revocations after it have an effect
 * @param touchedAt the time of the last touch, or of the creation if there was none
 * @param expiresAt the absolute expiry time
 * @param idleExpiresAt the expiry time if there is no further activity
 * @param signIn how the user has signed in, if known
 * @param ended why it is not active, or empty if it is active
 */
public record Session(
    String id,
    String subject,
    String device,
    Map<String, String> attributes,
    byte[] payload,
    long version,
    long clients,
    long createdPosition,
    Instant createdAt,
    long authenticatedAt,
    Instant touchedAt,
    Instant expiresAt,
    Instant idleExpiresAt,
    Optional<SignIn> signIn,
    Optional<Refusal> ended) {

  static Session of(JsonObject json) {
    return new Session(
        json.text("session"),
        json.text("subject"),
        json.text("device"),
        json.map("attributes"),
        json.bytes("payload"),
        json.number("version"),
        json.number("clients"),
        json.number("createdPosition"),
        json.instant("createdAtUnixMs"),
        json.number("authenticatedAtPosition"),
        json.instant("touchedAtUnixMs"),
        json.instant("expiresAtUnixMs"),
        json.instant("idleExpiresAtUnixMs"),
        json.optionalObject("proof").map(SignIn::of),
        json.optionalObject("dead").map(RefusalReader::read));
  }
}
