package io.github.jetonstore;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;

/** The result of checking an access token against revocations and suspensions. */
public sealed interface Access {
  /** {@return whether the token is accepted} */
  default boolean isActive() {
    return this instanceof Active;
  }

  /** No revocation or suspension applies to the token. */
  record Active() implements Access {}

  /**
   * The token was revoked or is suspended.
   *
   * @param basis the claim that matched the revocation
   * @param cause the cause of the revocation or suspension
   * @param position the position of the revocation
   * @param at the time of the revocation
   */
  record Denied(Basis basis, RevocationCause cause, long position, Instant at) implements Access {}

  /**
   * A {@link RevocationView} can't decide: the view is out of date, or the token is so old that the
   * view may no longer have its revocations. Don't accept the token.
   *
   * @param age the age of the view's data, or empty if it has none yet
   */
  record Stale(Optional<Duration> age) implements Access {}

  /**
   * The claim by which a token matched a revocation. With {@code IAT}, the token may in fact have
   * been issued shortly after the revocation. All other matches are certain.
   */
  enum Basis {
    /** The token was revoked by its id. */
    JTI,
    /** The token's family has ended or is suspended. */
    FAMILY,
    /**
     * The token's position ({@code jpos}) shows that it was issued before a revocation that matches
     * its claims.
     */
    POSITION,
    /**
     * The token has no position ({@code jpos}), and its {@code iat} shows that it may have been
     * issued before a revocation that matches its claims.
     */
    IAT,
    /** The token's user, client or tenant is suspended. */
    SUSPENSION,
    /** The token's session has ended. */
    SESSION,
    /** A value that was added in a later release of the cluster. */
    UNRECOGNIZED
  }
}
