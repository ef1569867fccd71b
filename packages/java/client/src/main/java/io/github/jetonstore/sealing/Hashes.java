package io.github.jetonstore.sealing;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.util.Arrays;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/** SHA-256, HMAC and HKDF, and the encoding of their inputs. */
public final class Hashes {
  private Hashes() {}

  /**
   * Returns the first 16 bytes of the SHA-256 hash, which is the digest that the cluster stores.
   */
  public static byte[] truncatedSha256(byte[] content) {
    return Arrays.copyOf(sha256(content), 16);
  }

  /** Returns the SHA-256 of all parts. */
  public static byte[] sha256(byte[]... parts) {
    try {
      return MessageDigest.getInstance("SHA-256").digest(join(parts));
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException("the JDK lacks SHA-256", e);
    }
  }

  /** Returns the HMAC-SHA-256 of all parts. */
  public static byte[] hmac(byte[] key, byte[]... parts) {
    try {
      Mac mac = Mac.getInstance("HmacSHA256");
      mac.init(new SecretKeySpec(key, "HmacSHA256"));
      return mac.doFinal(join(parts));
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException("the JDK lacks HmacSHA256", e);
    }
  }

  /** Derives a 32-byte key with one block of HKDF (RFC 5869). */
  static byte[] derive(byte[] secret, byte[] context, String purpose) {
    return hmac(hmac(context, secret), utf8(purpose), new byte[] {1});
  }

  /** Encodes a string with a two-byte length prefix, which makes concatenations unambiguous. */
  static byte[] withLength(String text) {
    byte[] bytes = utf8(text);
    return join(ByteBuffer.allocate(2).putShort((short) bytes.length).array(), bytes);
  }

  /** Encodes a number as eight big-endian bytes. */
  static byte[] u64(long number) {
    return ByteBuffer.allocate(8).putLong(number).array();
  }

  /** Encodes a string as UTF-8. */
  public static byte[] utf8(String text) {
    return text.getBytes(StandardCharsets.UTF_8);
  }

  /**
   * Encodes a string as UTF-8. Rejects unpaired surrogates, which would make two strings collide.
   */
  public static byte[] strictUtf8(String text) {
    if (!StandardCharsets.UTF_8.newEncoder().canEncode(text)) {
      throw new IllegalArgumentException("a string has an unpaired surrogate");
    }
    return utf8(text);
  }

  /** Concatenates the parts. */
  public static byte[] join(byte[]... parts) {
    ByteArrayOutputStream joined = new ByteArrayOutputStream();
    for (byte[] part : parts) {
      joined.writeBytes(part);
    }
    return joined.toByteArray();
  }
}
