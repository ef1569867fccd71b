package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;
import java.time.Duration;
import java.time.Instant;
import java.util.List;

/**
 * An update of a record, which also resets its idle timeout. Fields that you don't set keep their
 * values.
 */
public final class RecordChange extends Request<RecordChange> {

  /**
   * Creates an empty update of a record.
   *
   * @param key the record's kind and key
   */
  public RecordChange(RecordKey key) {
    json().putAll(key.json("key"));
  }

  /**
   * Applies the update only if the record still has the given version.
   *
   * @param version the version as it was read, for conditional updates
   * @return this object, for chaining
   */
  public RecordChange ifVersion(long version) {
    return with("version", version);
  }

  /**
   * Applies the update only if the record has not been deleted and recreated. The cluster's feature
   * level ({@link JetonClient#level}) must be at least 9.
   *
   * @param position the expected {@link StoredRecord#createdPosition}
   * @return this object, for chaining
   */
  public RecordChange ifCreated(long position) {
    return with("createdPosition", position);
  }

  /**
   * Replaces the value.
   *
   * @param value the value, at most 256 KiB
   * @return this object, for chaining
   */
  public RecordChange value(byte[] value) {
    return with("value", value);
  }

  /**
   * Replaces the value with a string, encoded as UTF-8.
   *
   * @param value the value, at most 256 KiB
   * @return this object, for chaining
   */
  public RecordChange value(String value) {
    return value(Hashes.utf8(value));
  }

  /**
   * Sets a new lifetime, counted from now.
   *
   * @param lifetime the time until the expiry, at most 400 days
   * @return this object, for chaining
   */
  public RecordChange lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /**
   * Sets an expiry time instead of a lifetime.
   *
   * @param expiresAt the absolute expiry time
   * @return this object, for chaining
   */
  public RecordChange expiresAt(Instant expiresAt) {
    return with("expiresAtUnixMs", expiresAt);
  }

  /**
   * Replaces all index keys.
   *
   * @param keys the digests of the new index keys
   * @return this object, for chaining
   */
  public RecordChange indexKeys(List<Digest> keys) {
    return withMember("indexKeys", "keys", keys.stream().map(Digest::expose).toList());
  }
}
