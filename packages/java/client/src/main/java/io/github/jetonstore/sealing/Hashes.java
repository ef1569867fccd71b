package io.github.jetonstore.sealing;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.util.Arrays;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/** SHA-256, HMAC and HKDF with it, and the bytes that they are made of. */
public final class Hashes {
  private Hashes() {}

  /** The first 16 bytes of a SHA-256: what the cluster knows secrets and keys by. */
  public static byte[] firstHalf(byte[] content) {
    return Arrays.copyOf(sha256(content), 16);
  }

  /** SHA-256 of all parts. */
  public static byte[] sha256(byte[]... parts) {
    try {
      return MessageDigest.getInstance("SHA-256").digest(join(parts));
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException("every JDK has SHA-256", e);
    }
  }

  /** HMAC-SHA-256 of all parts. */
  public static byte[] hmac(byte[] key, byte[]... parts) {
    try {
      Mac mac = Mac.getInstance("HmacSHA256");
      mac.init(new SecretKeySpec(key, "HmacSHA256"));
      return mac.doFinal(join(parts));
    } catch (GeneralSecurityException e) {
      throw new IllegalStateException("every JDK has HmacSHA256", e);
    }
  }

  /** A key of 32 bytes: HKDF (RFC 5869), of which one block is enough. */
  static byte[] derive(byte[] secret, byte[] context, String purpose) {
    return hmac(hmac(context, secret), utf8(purpose), new byte[] {1});
  }

  /** A text behind its length in two bytes, so that no two places have the same bytes. */
  static byte[] withLength(String text) {
    byte[] bytes = utf8(text);
    return join(ByteBuffer.allocate(2).putShort((short) bytes.length).array(), bytes);
  }

  /** A number in eight bytes, the highest first. */
  static byte[] u64(long number) {
    return ByteBuffer.allocate(8).putLong(number).array();
  }

  /** A text as bytes. */
  public static byte[] utf8(String text) {
    return text.getBytes(StandardCharsets.UTF_8);
  }

  /** Rejects half a surrogate pair, which would give two texts the same bytes. */
  public static byte[] strictUtf8(String text) {
    if (!StandardCharsets.UTF_8.newEncoder().canEncode(text)) {
      throw new IllegalArgumentException("a text has half of a surrogate pair: it is no Unicode");
    }
    return utf8(text);
  }

  /** All parts behind each other. */
  public static byte[] join(byte[]... parts) {
    ByteArrayOutputStream joined = new ByteArrayOutputStream();
    for (byte[] part : parts) {
      joined.writeBytes(part);
    }
    return joined.toByteArray();
  }
}
