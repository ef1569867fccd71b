package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Base64;
import java.util.HexFormat;
import java.util.Optional;

/**
 * A native refresh token, whose secret this client has generated.
 *
 * <pre>
 * jrt_ base64url( version │ kid │ tenant tag │ family │ generation │ secret │ mac )
 *                    1       2       4          16         8          32      16   = 79 bytes
 * </pre>
 */
public final class RefreshToken extends Token {
  static final String PREFIX = "jrt_";
  static final int SECRET_BYTES = 32;

  private static final byte VERSION = 1;
  private static final int BYTES = 79;
  private static final int CHARACTERS = 110;

  private final byte[] bytes;

  private RefreshToken(byte[] bytes) {
    this.bytes = bytes;
  }

  /** Parses a token. Only the cluster can verify that the token is authentic. */
  static Optional<RefreshToken> read(String text) {
    if (!text.startsWith(PREFIX) || text.length() != CHARACTERS) {
      return Optional.empty();
    }
    try {
      RefreshToken token =
          new RefreshToken(Base64.getUrlDecoder().decode(text.substring(PREFIX.length())));

      // Require the canonical encoding, because the decoder also accepts others.
      boolean isValid = token.bytes[0] == VERSION && token.expose().equals(text);
      return isValid ? Optional.of(token) : Optional.empty();
    } catch (IllegalArgumentException e) {
      return Optional.empty();
    }
  }

  static RefreshToken of(
      String tenant, int kid, byte[] family, long generation, byte[] secret, byte[] mac) {
    ByteBuffer bytes = ByteBuffer.allocate(BYTES).put(VERSION).putShort((short) kid);
    bytes.put(tenantTag(tenant)).put(family).putLong(generation).put(secret).put(mac);
    return new RefreshToken(bytes.array());
  }

  /** Returns the four-byte tenant tag of a token, which is neither secret nor unique. */
  static byte[] tenantTag(String tenant) {
    return Arrays.copyOf(Hashes.sha256(Hashes.utf8("jeton/tenant-tag/1"), Hashes.utf8(tenant)), 4);
  }

  @Override
  public String expose() {
    return PREFIX + Base64.getUrlEncoder().withoutPadding().encodeToString(bytes);
  }

  /** {@return the id of the token's family, in hexadecimal} */
  public String familyId() {
    return HexFormat.of().formatHex(family());
  }

  /** {@return the token's generation, which is 0 for the first token of a family} */
  public long generation() {
    return ByteBuffer.wrap(bytes).getLong(23);
  }

  byte[] family() {
    return Arrays.copyOfRange(bytes, 7, 23);
  }

  byte[] secret() {
    return Arrays.copyOfRange(bytes, 31, 63);
  }

  @Override
  JsonObject toWireFormat() {
    return new JsonObject()
        .put("kid", ByteBuffer.wrap(bytes).getShort(1) & 0xffffL)
        .put("familyId", family())
        .put("generation", generation())
        .put("secretDigest", Hashes.truncatedSha256(secret()))
        .put("mac", Arrays.copyOfRange(bytes, 63, BYTES));
  }
}
