package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A record that this caller has consumed. No other caller receives it.
 *
 * @param value its value
 * @param createdAt when it was created
 * @param originPosition the position after which revocations apply to the record and to anything
 *     derived from it
 * @param authenticatedAt the position at which the user's password was checked, if known
 * @param expiresAt when it would have expired, or empty if it has no expiry
 */
public record ConsumedRecord(
    byte[] value,
    Instant createdAt,
    long originPosition,
    OptionalLong authenticatedAt,
    Optional<Instant> expiresAt) {

  static ConsumedRecord of(JsonObject json) {
    return new ConsumedRecord(
        json.bytes("value"),
        json.instant("createdAtUnixMs"),
        json.number("originPosition"),
        json.optionalNumber("authenticatedAtPosition"),
        json.optionalInstant("expiresAtUnixMs"));
  }
}
