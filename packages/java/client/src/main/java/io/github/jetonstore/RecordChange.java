package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;
import java.time.Duration;
import java.time.Instant;
import java.util.List;

/** A change to a record. What isn't named stays. It also restarts the idle lifetime. */
public final class RecordChange extends Request<RecordChange> {

  /** The record. */
  public RecordChange(RecordKey key) {
    json().putAll(key.json("key"));
  }

  /** Only if it is still at the version that was read. */
  public RecordChange ifVersion(long version) {
    return with("version", version);
  }

  /** As {@link NewRecord#ifCreated}. */
  public RecordChange ifCreated(long position) {
    return with("createdPosition", position);
  }

  /** Its new value. */
  public RecordChange value(byte[] value) {
    return with("value", value);
  }

  /** The same as text. */
  public RecordChange value(String value) {
    return value(Hashes.utf8(value));
  }

  /** Its lifetime from now on. */
  public RecordChange lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /** When it expires, instead of a lifetime. */
  public RecordChange expiresAt(Instant expiresAt) {
    return with("expiresAtUnixMs", expiresAt);
  }

  /** Its index keys, in place of all old ones. */
  public RecordChange indexKeys(List<Digest> keys) {
    return withMember("indexKeys", "keys", keys.stream().map(Digest::expose).toList());
  }
}
