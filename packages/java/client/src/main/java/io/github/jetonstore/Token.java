package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.Optional;

/** A refresh token. Its text is a secret, which {@link #toString} hides. */
public abstract sealed class Token permits RefreshToken, OpaqueToken {
  Token() {}

  /**
   * Parses a token without verifying it. Tokens that begin with {@code jrt_} are native.
   *
   * @param text the string that a client sent
   * @return the token, or empty if it is malformed
   */
  public static Optional<Token> parse(String text) {
    return text.startsWith(RefreshToken.PREFIX)
        ? RefreshToken.read(text).map(Token.class::cast)
        : OpaqueToken.read(text).map(Token.class::cast);
  }

  /** {@return the token's secret text} Send it only to the token's client, and don't store it. */
  public abstract String expose();

  /** Returns the token's wire form, which contains digests but never the secret. */
  abstract JsonObject toWireFormat();

  /** Compares two tokens in constant time. */
  @Override
  public boolean equals(Object other) {
    return other instanceof Token token && Digest.of(expose()).equals(Digest.of(token.expose()));
  }

  @Override
  public int hashCode() {
    return expose().hashCode();
  }

  /** Returns a description that contains no secrets. */
  @Override
  public final String toString() {
    return getClass().getSimpleName() + "(…)";
  }
}
