package io.github.jetonstore;

import io.github.jetonstore.sealing.Hashes;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.HexFormat;

/**
 * What the cluster knows a key by: 16 bytes. It never receives the key itself. For a key that could
 * be guessed, see {@link Pepper}.
 */
public final class Digest {
  private static final int BYTES = 16;

  private final byte[] bytes;

  private Digest(byte[] bytes) {
    this.bytes = bytes;
  }

  /** The digest of a key that nobody can guess: one with at least 128 random bits. */
  public static Digest of(String key) {
    return new Digest(Hashes.firstHalf(Hashes.strictUtf8(key)));
  }

  /** Wraps the 16 bytes of a digest. */
  public static Digest ofBytes(byte[] bytes) {
    if (bytes.length != BYTES) {
      throw new IllegalArgumentException("a digest has " + BYTES + " bytes, not " + bytes.length);
    }
    return new Digest(bytes.clone());
  }

  /** Its bytes. */
  public byte[] expose() {
    return bytes.clone();
  }

  /** Its bytes in hexadecimal digits. */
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

  /** Doesn't print its bytes. */
  @Override
  public String toString() {
    return "Digest(…)";
  }
}
