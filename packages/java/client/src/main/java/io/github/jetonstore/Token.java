package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.Optional;

/**
 * A refresh token. Its text is enough to continue the authorization, so it doesn't print itself.
 */
public abstract sealed class Token permits RefreshToken, OpaqueToken {
  Token() {}

  /**
   * What a client sent, if it can be a token at all. Texts that begin with {@code jrt_} are native.
   */
  public static Optional<Token> parse(String text) {
    return text.startsWith(RefreshToken.PREFIX)
        ? RefreshToken.read(text).map(Token.class::cast)
        : OpaqueToken.read(text).map(Token.class::cast);
  }

  /** Its text, for the client that it was issued to. Keep it nowhere else. */
  public abstract String expose();

  /** What the cluster receives: digests, never the secret. */
  abstract JsonObject presented();

  /** Takes the same time, whatever differs. */
  @Override
  public boolean equals(Object other) {
    return other instanceof Token token && Digest.of(expose()).equals(Digest.of(token.expose()));
  }

  @Override
  public int hashCode() {
    return expose().hashCode();
  }

  /** Its class alone. */
  @Override
  public final String toString() {
    return getClass().getSimpleName() + "(…)";
  }
}
