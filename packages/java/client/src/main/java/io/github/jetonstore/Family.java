package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A family of refresh tokens, without its secrets. Unset strings are empty.
 *
 * @param id 32 hexadecimal digits
 * @param subject the user who granted the authorization
 * @param client the client that it was issued to
 * @param device the device that it was issued to
 * @param session the session that it is bound to
 * @param grant the grant that it belongs to
 * @param parentFamilyId the family whose token was exchanged for this one
 * @param ip the address last seen
 * @param attributes the application-defined names and values
 * @param payload the application's data, which listings omit
 * @param version the version as it was read, for conditional updates
 * @param generation the generation of the newest token
 * @param createdPosition the cluster's position at which it was created
 * @param createdAt when it was created
 * @param originPosition the origin position: only revocations after it have an effect
 * @param authenticatedAt the position at which the user's password was checked, if known
 * @param rotatedAt the time of the last rotation, or of the creation if there was none
 * @param expiresAt the absolute expiry time
 * @param idleExpiresAt the expiry time if there is no further activity
 * @param grace how long a spent token can still be exchanged for its successor
 * @param opaque whether your server generates its tokens
 * @param ended why it is not active, or empty if it is active
 */
public record Family(
    String id,
    String subject,
    String client,
    String device,
    String session,
    String grant,
    String parentFamilyId,
    String ip,
    Map<String, String> attributes,
    byte[] payload,
    long version,
    long generation,
    long createdPosition,
    Instant createdAt,
    long originPosition,
    OptionalLong authenticatedAt,
    Instant rotatedAt,
    Instant expiresAt,
    Instant idleExpiresAt,
    Duration grace,
    boolean opaque,
    Optional<Refusal> ended) {

  static Family of(JsonObject json) {
    return new Family(
        json.hex("familyId"),
        json.text("subject"),
        json.text("client"),
        json.text("device"),
        json.text("session"),
        json.text("grant"),
        json.hex("parentFamilyId"),
        json.text("ip"),
        json.map("attributes"),
        json.bytes("payload"),
        json.number("version"),
        json.number("generation"),
        json.number("createdPosition"),
        json.instant("createdAtUnixMs"),
        json.number("originPosition"),
        json.optionalNumber("authenticatedAtPosition"),
        json.instant("rotatedAtUnixMs"),
        json.instant("expiresAtUnixMs"),
        json.instant("idleExpiresAtUnixMs"),
        json.duration("graceMs"),
        json.flag("opaque"),
        json.optionalObject("dead").map(RefusalReader::read));
  }
}
