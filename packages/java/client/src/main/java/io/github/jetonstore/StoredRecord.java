package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.List;
import java.util.Optional;

/**
 * A record as reads return it.
 *
 * @param key its kind and key
 * @param value its value. Empty once it was consumed, unless that kept it
 * @param version for the next change
 * @param createdPosition where it was created
 * @param createdAt when it was created
 * @param originPosition what revocations are compared with
 * @param expiresAt when it expires. Empty: never
 * @param expired whether it has expired. Only kinds that keep expired records return them
 * @param consumedAt when it was consumed. Empty: not yet
 * @param indexKeys further keys to find it by
 * @param roots what it belongs to
 * @param familyId the family that it is about, or that was made from it. Empty: none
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

  /** The refusal for a record that was consumed or has expired. */
  Refusal whyEnded() {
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
