package io.github.jetonstore;

import java.util.Optional;

/**
 * The result of exchanging a refresh token.
 *
 * @param <T> the token's class
 */
public sealed interface Rotation<T> {
  /**
   * {@return the successor to send to the client, or empty if another caller already has a newer
   * token}
   */
  Optional<T> token();

  /** The way in which the successor was obtained. */
  enum How {
    /** This call rotated the token. */
    ROTATED,
    /** Another call rotated the token, and this call received the same successor. */
    REPLAYED,
    /**
     * Another call rotated the token, and this call's successor is valid too. See {@link
     * RefreshContext#adopt}.
     */
    ADOPTED
  }

  /**
   * The token was exchanged for a successor.
   *
   * @param <T> the token's class
   * @param how the way in which the successor was obtained
   * @param issued the successor
   */
  record Next<T>(How how, IssuedToken<T> issued) implements Rotation<T> {
    @Override
    public Optional<T> token() {
      return Optional.of(issued.token());
    }
  }

  /**
   * Another caller has already received a newer token. The family stays active, and the call
   * doesn't count as reuse.
   *
   * @param <T> the token's class
   * @param headGeneration the generation of the family's newest token
   */
  record Superseded<T>(long headGeneration) implements Rotation<T> {
    @Override
    public Optional<T> token() {
      return Optional.empty();
    }
  }
}
