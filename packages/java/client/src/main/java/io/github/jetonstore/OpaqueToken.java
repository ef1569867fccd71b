package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Optional;
import java.util.function.IntFunction;

/** A refresh token that your server generates. The cluster receives only its digest. */
public final class OpaqueToken extends Token {
  /** The minimum length of a token, which is the length of 128 bits in base64url. */
  private static final int BYTES_MIN = 22;

  private static final int BYTES_MAX = 4_096;

  private final String text;

  private OpaqueToken(String text) {
    this.text = text;
  }

  /** {@return a new token with 256 random bits} */
  public static OpaqueToken random() {
    return random(RandomBytes::generate);
  }

  /** Generates a token, and retries if it happens to have the prefix of native tokens. */
  static OpaqueToken random(IntFunction<byte[]> random) {
    byte[] secret = random.apply(RefreshToken.SECRET_BYTES);
    String text = Base64.getUrlEncoder().withoutPadding().encodeToString(secret);
    return read(text).orElseGet(() -> random(random));
  }

  /**
   * {@return an opaque token with the given text}
   *
   * @param text 22 to 4,096 bytes with at least 128 random bits
   * @throws IllegalArgumentException if the text has an invalid length, is not valid Unicode, or
   *     begins with {@code jrt_}
   */
  public static OpaqueToken of(String text) {
    return read(text)
        .orElseThrow(
            () ->
                new IllegalArgumentException(
                    "an opaque token has %d to %d bytes of valid UTF-8, and doesn't begin with %s"
                        .formatted(BYTES_MIN, BYTES_MAX, RefreshToken.PREFIX)));
  }

  static Optional<OpaqueToken> read(String text) {
    int bytes = StandardCharsets.UTF_8.newEncoder().canEncode(text) ? Hashes.utf8(text).length : 0;
    return bytes >= BYTES_MIN && bytes <= BYTES_MAX && !text.startsWith(RefreshToken.PREFIX)
        ? Optional.of(new OpaqueToken(text))
        : Optional.empty();
  }

  @Override
  public String expose() {
    return text;
  }

  byte[] digest() {
    return Hashes.truncatedSha256(Hashes.utf8(text));
  }

  @Override
  JsonObject toWireFormat() {
    return new JsonObject().put("opaqueDigest", digest());
  }
}
