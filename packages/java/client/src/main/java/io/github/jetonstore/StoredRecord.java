package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.List;
import java.util.Optional;

/**
 * A record that was read from the cluster.
 *
 * @param key its kind and key
 * @param value the value. Consuming the record erases it, unless {@link Consumption#keepValue} was
 *     set
 * @param version the version as it was read, for conditional updates
 * @param createdPosition the cluster's position at which it was created
 * @param createdAt when it was created
 * @param originPosition the origin position: only revocations after it have an effect
 * @param expiresAt when it expires, or empty if it has no expiry
 * @param expired whether it has expired. Only kinds that keep expired records return them
 * @param consumedAt when it was consumed, or empty if it was not
 * @param indexKeys further keys to find it by
 * @param roots the owners whose revocation ends the record
 * @param familyId the family that the record refers to or that was created from it, or empty
 */
public record StoredRecord(
    RecordKey key,
    byte[] value,
    long version,
    long createdPosition,
    Instant createdAt,
    long originPosition,
    Optional<Instant> expiresAt,
    boolean expired,
    Optional<Instant> consumedAt,
    List<Digest> indexKeys,
    Roots roots,
    String familyId) {

  /** Returns the refusal for a record that was consumed or has expired. */
  Refusal endRefusal() {
    return consumedAt.isPresent()
        ? new Refusal.Already(Refusal.Code.ALREADY, "it was consumed before", consumedAt, familyId)
        : new Refusal.Expired(Refusal.Code.EXPIRED, "it has expired", expiresAt, Optional.empty());
  }

  static StoredRecord of(JsonObject json) {
    return new StoredRecord(
        new RecordKey(json.text("kind"), Digest.ofBytes(json.bytes("key"))),
        json.bytes("value"),
        json.number("version"),
        json.number("createdPosition"),
        json.instant("createdAtUnixMs"),
        json.number("originPosition"),
        json.optionalInstant("expiresAtUnixMs"),
        json.flag("expired"),
        json.optionalInstant("consumedAtUnixMs"),
        json.listOfBytes("indexKeys").stream().map(Digest::ofBytes).toList(),
        Roots.of(json.object("roots")),
        json.hex("familyId"));
  }
}
