package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.time.Duration;
import java.time.Instant;

/** A record to create or replace. */
public final class NewRecord extends Request<NewRecord> {

  /**
   * Creates a request to store a record under the given key.
   *
   * @param key the record's kind and key
   */
  public NewRecord(RecordKey key) {
    json().putAll(key.json("key"));
  }

  /**
   * Sets the value. To hide it from the cluster, use {@link Records#seal}.
   *
   * @param value the value, at most 256 KiB
   * @return this object, for chaining
   */
  public NewRecord value(byte[] value) {
    return with("value", value);
  }

  /**
   * Sets the value to a string, encoded as UTF-8.
   *
   * @param value the value, at most 256 KiB
   * @return this object, for chaining
   */
  public NewRecord value(String value) {
    return value(Hashes.utf8(value));
  }

  /**
   * Stores the record only if it doesn't exist yet.
   *
   * @return this object, for chaining
   */
  public NewRecord ifAbsent() {
    return with("absent", true);
  }

  /**
   * Replaces the record only if it still has the given version.
   *
   * @param version the version as it was read, for conditional updates
   * @return this object, for chaining
   */
  public NewRecord ifVersion(long version) {
    return with("version", version);
  }

  /**
   * Replaces the record only if it has not been deleted and recreated. The cluster's feature level
   * ({@link JetonClient#level}) must be at least 9.
   *
   * @param position the expected {@link StoredRecord#createdPosition}
   * @return this object, for chaining
   */
  public NewRecord ifCreated(long position) {
    return with("createdPosition", position);
  }

  /**
   * Sets the record's lifetime. By default a record never expires. A record that has {@link Roots}
   * must be given an expiry.
   *
   * @param lifetime the time until the expiry, at most 400 days
   * @return this object, for chaining
   */
  public NewRecord lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /**
   * Sets an expiry time instead of a lifetime.
   *
   * @param expiresAt the absolute expiry time
   * @return this object, for chaining
   */
  public NewRecord expiresAt(Instant expiresAt) {
    return with("expiresAtUnixMs", expiresAt);
  }

  /**
   * Sets the idle timeout.
   *
   * @param idle how long the record lasts without being read or changed
   * @return this object, for chaining
   */
  public NewRecord idle(Duration idle) {
    return with("idleMs", idle);
  }

  /**
   * Adds one of up to 8 index keys, by which the record can also be found.
   *
   * @param key the index key's digest
   * @return this object, for chaining
   */
  public NewRecord indexKey(Digest key) {
    return withItem("indexKeys", key.expose());
  }

  /**
   * Hashes and adds one of up to 8 index keys.
   *
   * @param key an index key that can't be guessed
   * @return this object, for chaining
   */
  public NewRecord indexKey(String key) {
    return indexKey(Digest.of(key));
  }

  /**
   * Sets the record's owners. Revoking any of them ends the record.
   *
   * @param roots the owners whose revocation ends the record
   * @return this object, for chaining
   */
  public NewRecord roots(Roots roots) {
    return with("roots", roots.json());
  }

  /**
   * Declares that the record stands for a login, such as a web session. {@code jeton why} and the
   * console then show it among its subject's logins. Call this for every put of the record.
   * Clusters before release 0.4.0 store an ordinary record.
   *
   * @param ip the client's address, at most 64 bytes. If it is empty, the stored address stays
   * @return this object, for chaining
   */
  public NewRecord login(String ip) {
    return with("login", new JsonObject().put("ip", ip));
  }

  /**
   * Declares that the record is the web session of a visitor who has not logged in. The record must
   * not have a subject among its {@link Roots}. The console and the CLI warn about login records
   * that lack a subject, because logging out a user misses them. This mark exempts the record from
   * that warning.
   *
   * @return this object, for chaining
   */
  public NewRecord anonymous() {
    return with("login", new JsonObject().put("anonymous", true));
  }

  /**
   * Sets the family that the record refers to.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @return this object, for chaining
   * @throws IllegalArgumentException if the id is not hexadecimal
   */
  public NewRecord familyId(String familyId) {
    return withHex("familyId", familyId);
  }

  /**
   * Adds one of up to 8 values that a caller must present to consume the record.
   *
   * @param name the precondition's name
   * @param value a value that can't be guessed
   * @return this object, for chaining
   */
  public NewRecord precondition(String name, String value) {
    return precondition(name, Digest.of(value));
  }

  /**
   * Adds the digest of a guessable value that a caller must present to consume the record.
   *
   * @param name the precondition's name
   * @param value the result of {@link Pepper#digest}
   * @return this object, for chaining
   */
  public NewRecord precondition(String name, Digest value) {
    return withItem(
        "preconditions", new JsonObject().put("name", name).put("digest", value.expose()));
  }

  /**
   * Sets the cluster's position at the time when the user authenticated. Every matching revocation
   * after that position takes effect, even one that was made before this request.
   *
   * @param position the {@link Tenant#position} that you read before checking the password
   * @return this object, for chaining
   */
  public NewRecord authenticatedAt(long position) {
    return with("authenticatedAtPosition", position);
  }

  /**
   * Declares that this record is derived from another record, the source. Revocations made since
   * the source was created then apply to this record, too.
   *
   * @param source the source record's key
   * @return this object, for chaining
   */
  public NewRecord madeFrom(RecordKey source) {
    return with("madeFrom", source.json("key"));
  }
}
