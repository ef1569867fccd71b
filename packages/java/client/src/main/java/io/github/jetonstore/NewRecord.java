package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.time.Duration;
import java.time.Instant;

/** A record to create or replace. */
public final class NewRecord extends Request<NewRecord> {

  /** Its kind and key. */
  public NewRecord(RecordKey key) {
    json().putAll(key.json("key"));
  }

  /** Its value: at most 256 KiB. To hide it from the store, see {@link Records#seal}. */
  public NewRecord value(byte[] value) {
    return with("value", value);
  }

  /** The same as text. */
  public NewRecord value(String value) {
    return value(Hashes.utf8(value));
  }

  /** Only if there is none yet. */
  public NewRecord ifAbsent() {
    return with("absent", true);
  }

  /** Only if it is still at the version that was read. */
  public NewRecord ifVersion(long version) {
    return with("version", version);
  }

  /**
   * Only the record that was created there ({@link StoredRecord#createdPosition}), not one that was
   * created later under the same key. All nodes must have level 9.
   */
  public NewRecord ifCreated(long position) {
    return with("createdPosition", position);
  }

  /**
   * Its lifetime: at most 400 days. Default: it never expires, which needs a record without roots.
   */
  public NewRecord lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /** When it expires, instead of a lifetime. */
  public NewRecord expiresAt(Instant expiresAt) {
    return with("expiresAtUnixMs", expiresAt);
  }

  /** It expires earlier if it is neither read nor changed for so long. */
  public NewRecord idle(Duration idle) {
    return with("idleMs", idle);
  }

  /** A further key to find it by: at most 8. */
  public NewRecord indexKey(Digest key) {
    return withItem("indexKeys", key.expose());
  }

  /** The same for a key that nobody can guess. */
  public NewRecord indexKey(String key) {
    return indexKey(Digest.of(key));
  }

  /** What it belongs to, and ends with. */
  public NewRecord roots(Roots roots) {
    return with("roots", roots.json());
  }

  /** The family that it is about. */
  public NewRecord familyId(String familyId) {
    return withHex("familyId", familyId);
  }

  /** What a caller must present to consume it: at most 8. */
  public NewRecord precondition(String name, String value) {
    return precondition(name, Digest.of(value));
  }

  /** The same with the digest of a value that could be guessed. */
  public NewRecord precondition(String name, Digest value) {
    return withItem(
        "preconditions", new JsonObject().put("name", name).put("digest", value.expose()));
  }

  /**
   * The {@link Tenant#position} that you read when you checked the password: later revocations
   * apply.
   */
  public NewRecord authenticatedAt(long position) {
    return with("authenticatedAtPosition", position);
  }

  /** The record that it is made from: revocations since that one's creation apply to it, too. */
  public NewRecord madeFrom(RecordKey source) {
    return with("madeFrom", source.json("key"));
  }
}
