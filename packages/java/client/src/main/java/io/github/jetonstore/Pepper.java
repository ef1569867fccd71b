package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;
import java.util.Arrays;

/**
 * A secret for hashing guessable keys, such as a device's {@code user_code}. The cluster never
 * receives the secret, so a dump of its data can't be searched for those keys.
 */
public final class Pepper {
  static final int BYTES_MIN = 16;

  private final byte[] secret;

  /**
   * Creates a pepper.
   *
   * @param secret at least 16 random bytes, the same on all servers
   * @throws IllegalArgumentException if the secret is too short
   */
  public Pepper(byte[] secret) {
    if (secret.length < BYTES_MIN) {
      throw tooShort(secret);
    }
    this.secret = secret.clone();
  }

  static IllegalArgumentException tooShort(byte[] secret) {
    return new IllegalArgumentException(
        "the secret has " + secret.length + " bytes: give at least 16 random ones");
  }

  /**
   * {@return a pepper with a string as its secret}
   *
   * @param secret a random string, such as the output of {@code openssl rand -base64 32}
   * @throws IllegalArgumentException if the secret is shorter than 16 bytes
   */
  public static Pepper of(String secret) {
    return new Pepper(Hashes.utf8(secret));
  }

  /**
   * {@return the peppered digest of a key}
   *
   * @param key the guessable key
   * @throws IllegalArgumentException if the key has an unpaired surrogate
   */
  public Digest digest(String key) {
    return Digest.ofBytes(Arrays.copyOf(derive(key), 16));
  }

  /**
   * {@return a key for {@link Records#seal} and {@link Records#open}, derived from this pepper and
   * a guessable string}
   *
   * @param key the guessable key
   * @throws IllegalArgumentException if the key has an unpaired surrogate
   */
  public Opener opener(String key) {
    // The prefix "open:" makes the decryption key unrelated to digest(key). Without the prefix, the
    // digest that the cluster stores would reveal the first bytes of the decryption key.
    return new Opener(derive("open:" + key));
  }

  byte[] derive(String text) {
    return Hashes.hmac(secret, Hashes.strictUtf8(text));
  }

  /** Returns a description that contains no secrets. */
  @Override
  public String toString() {
    return "Pepper(…)";
  }
}
