package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Optional;
import java.util.function.IntFunction;

/** A refresh token that your server generates. The cluster receives only its digest. */
public final class OpaqueToken extends Token {
  /** 128 bits in base64url. */
  private static final int BYTES_MIN = 22;

  private static final int BYTES_MAX = 4_096;

  private final String text;

  private OpaqueToken(String text) {
    this.text = text;
  }

  /** A new one, with 256 random bits. */
  public static OpaqueToken random() {
    return random(RandomBytes::draw);
  }

  /** Draws again if the text happens to begin like a native token. */
  static OpaqueToken random(IntFunction<byte[]> random) {
    byte[] drawn = random.apply(RefreshToken.SECRET_BYTES);
    String text = Base64.getUrlEncoder().withoutPadding().encodeToString(drawn);
    return read(text).orElseGet(() -> random(random));
  }

  /**
   * Wraps a text with at least 128 random bits.
   *
   * @throws IllegalArgumentException if it is too short, too long, no Unicode, or a native token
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
    return Hashes.firstHalf(Hashes.utf8(text));
  }

  @Override
  JsonObject presented() {
    return new JsonObject().put("opaqueDigest", digest());
  }
}
