package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.HexFormat;

/**
 * The 16-byte hash of a key. The cluster receives the digest, never the key. For guessable keys,
 * use a {@link Pepper}.
 */
public final class Digest {
  private static final int BYTES = 16;

  private final byte[] bytes;

  private Digest(byte[] bytes) {
    this.bytes = bytes;
  }

  /**
   * {@return the digest of a key that can't be guessed}
   *
   * @param key a key with at least 128 random bits
   * @throws IllegalArgumentException if the key has an unpaired surrogate
   */
  public static Digest of(String key) {
    return new Digest(Hashes.truncatedSha256(Hashes.strictUtf8(key)));
  }

  /**
   * {@return a digest with the given bytes}
   *
   * @param bytes the raw digest
   * @throws IllegalArgumentException if the length is not 16
   */
  public static Digest ofBytes(byte[] bytes) {
    if (bytes.length != BYTES) {
      throw new IllegalArgumentException("a digest has " + BYTES + " bytes, not " + bytes.length);
    }
    return new Digest(bytes.clone());
  }

  /** {@return a copy of the digest's bytes} */
  public byte[] expose() {
    return bytes.clone();
  }

  /** Returns the digest in hexadecimal. */
  String hex() {
    return HexFormat.of().formatHex(bytes);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Digest digest && MessageDigest.isEqual(bytes, digest.bytes);
  }

  @Override
  public int hashCode() {
    return Arrays.hashCode(bytes);
  }

  /** Returns a description that contains no secrets. */
  @Override
  public String toString() {
    return "Digest(…)";
  }
}
