package io.github.jetonstore;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;

/** Whether an access token is accepted. */
public sealed interface Access {
  /** Whether it is accepted. */
  default boolean isActive() {
    return this instanceof Active;
  }

  /** No revocation or suspension applies to it. */
  record Active() implements Access {}

  /**
   * It was revoked or suspended.
   *
   * @param basis the claim that decided
   * @param cause what revoked or suspended it
   * @param position of the revocation
   * @param at when that was
   */
  record Denied(Basis basis, RevocationCause cause, long position, Instant at) implements Access {}

  /**
   * Only from a {@link RevocationView}: it is too old to decide, or the token is older than the
   * revocations that it has.
   *
   * @param age of the view. Empty: it never had data
   */
  record Stale(Optional<Duration> age) implements Access {}

  /** The claim that decided. All but {@code IAT} are exact. */
  enum Basis {
    JTI,
    FAMILY,
    POSITION,
    IAT,
    SUSPENSION,
    SESSION,
    /** A later release of the cluster has more. */
    UNRECOGNIZED
  }
}
