package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.Objects;

/**
 * The primary key or an index key of a record. Each kind has its own key space.
 *
 * @param kind the record kind, 1 to 256 bytes
 * @param digest the hash of the key
 */
public record RecordKey(String kind, Digest digest) {
  /**
   * Validates the key.
   *
   * @param kind the record kind, 1 to 256 bytes
   * @param digest the hash of the key
   * @throws NullPointerException if an argument is null
   */
  public RecordKey {
    Objects.requireNonNull(kind, "kind");
    Objects.requireNonNull(digest, "digest");
  }

  /**
   * {@return a record key with the hash of a string} For guessable keys, pass {@link Pepper#digest}
   * to the constructor instead.
   *
   * @param kind the record kind, 1 to 256 bytes
   * @param key a key that can't be guessed
   * @throws IllegalArgumentException if the key has an unpaired surrogate
   */
  public static RecordKey of(String kind, String key) {
    return new RecordKey(kind, Digest.of(key));
  }

  /** Returns a JSON object with the kind, and with the digest in the field {@code name}. */
  JsonObject json(String name) {
    return new JsonObject().put("kind", kind).put(name, digest.expose());
  }
}
