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

  /** The claim that matched a revocation. All matches except {@code IAT} are exact. */
  enum Basis {
    /** The token was revoked by its id. */
    JTI,
    /** The token's family has ended or is suspended. */
    FAMILY,
    /** The token's position precedes a matching cutoff. */
    POSITION,
    /** The token has no position, and may have been issued before a matching cutoff. */
    IAT,
    /** The token's user, client or tenant is suspended. */
    SUSPENSION,
    /** The token's session has ended. */
    SESSION,
    /** A value that was added in a later release of the cluster. */
    UNRECOGNIZED
  }
}
