package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;
import java.util.Arrays;

/**
 * A secret of your servers that the cluster never receives. With it they make digests of keys that
 * could be guessed, such as the {@code user_code} of a device, so that a dump of the store can't be
 * searched for them.
 */
public final class Pepper {
  static final int BYTES_MIN = 16;

  private final byte[] secret;

  /** At least 16 random bytes, the same on all servers. */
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
   * The same from a text with as much randomness, such as {@code openssl rand -base64 32} prints.
   */
  public static Pepper of(String secret) {
    return new Pepper(Hashes.utf8(secret));
  }

  /** The digest of a key. */
  public Digest digest(String key) {
    return Digest.ofBytes(Arrays.copyOf(derive(key), 16));
  }

  /** What opens a value that was sealed for a key. */
  public Opener opener(String key) {
    // Not the digest's own bytes: the cluster holds half of those.
    return new Opener(derive("open:" + key));
  }

  byte[] derive(String text) {
    return Hashes.hmac(secret, Hashes.strictUtf8(text));
  }

  /** Doesn't print the secret. */
  @Override
  public String toString() {
    return "Pepper(…)";
  }
}
