package io.github.jetonstore;

import java.time.Duration;
import java.time.Instant;
import java.util.Optional;

/**
 * Why the cluster refused a call. This is a result, not a failure: the same call is refused again.
 * Each operation's page in the manual lists its refusals.
 */
public sealed interface Refusal {
  /** {@return the machine-readable reason} */
  Code code();

  /** {@return a human-readable description of the problem and its remedy} */
  String message();

  /** The reason of a refusal. */
  enum Code {
    /** The requested item doesn't exist, or the presented token is not authentic. */
    NOT_FOUND,
    /** The requested token, family, session or record was revoked. */
    REVOKED,
    /** The requested token, family, session or record has expired. */
    EXPIRED,
    /** The token was issued to another client. */
    CLIENT_MISMATCH,
    /**
     * The token is bound to a different DPoP key or client certificate than the request presented.
     */
    BINDING_MISMATCH,
    /**
     * The token is authentic, but the cluster has no record of issuing it. This means that the
     * cluster's data was rolled back, or that a copy of the cluster issued the token.
     */
    INTEGRITY,
    /** A spent token was presented outside its grace period. */
    REUSED,
    /**
     * The request is so old that the cluster can no longer determine whether it has already
     * executed the request.
     */
    STALE_REQUEST,
    /** The request id was already used for a different request. */
    NAME_REUSED,
    /** The id or key is already in use. */
    ALREADY_EXISTS,
    /** The record, family or session no longer has the version that the request expects. */
    VERSION_MISMATCH,
    /** The tenant doesn't exist. */
    TENANT_UNKNOWN,
    /** The call would exceed a limit. */
    LIMIT_REACHED,
    /** The token has already been rotated. */
    SPENT,
    /** The new family would exceed its {@link FamilyCap}. */
    CAP_REACHED,
    /** The session has ended or doesn't exist. */
    SESSION_DEAD,
    /** The request concerns a user, OAuth client, family or tenant that is suspended. */
    SUSPENDED,
    /** The new opaque token is already in use. */
    DIGEST_IN_USE,
    /** Another caller holds the lock. */
    HELD,
    /** The caller no longer holds the lock, because its lease has ended. */
    LOST,
    /** The presented values don't match the record's preconditions. */
    PRECONDITION_FAILED,
    /** The record was already consumed. */
    ALREADY,
    /** There were too many failed attempts. */
    ATTEMPTS_EXCEEDED,
    /** The single-use proof, such as a DPoP proof or a client assertion, was presented before. */
    REPLAY,
    /** The authorization code from which the family was to be created doesn't exist. */
    CODE_NOT_FOUND,
    /**
     * The values that were presented with the authorization code don't match the preconditions
     * stored with that code.
     */
    CODE_PRECONDITION_FAILED,
    /** The authorization code from which the family was to be created has already been used. */
    CODE_ALREADY,
    /** The authorization code from which the family was to be created has expired. */
    CODE_EXPIRED,
    /** A reason that was added in a later release. See {@link Refusal#message}. */
    UNRECOGNIZED
  }

  /**
   * The target was revoked or is suspended, or its session has ended.
   *
   * @param code {@code REVOKED}, {@code SUSPENDED} or {@code SESSION_DEAD}
   * @param message a human-readable description
   * @param cause the cause of the revocation or suspension
   * @param position the position of the revocation, or 0 if a session or family has expired or the
   *     session doesn't exist
   * @param at the time of the revocation
   * @param reason the reason given with the revocation, or empty
   */
  record Revoked(
      Code code, String message, RevocationCause cause, long position, Instant at, String reason)
      implements Refusal {}

  /**
   * The requested token, family, session or record has expired.
   *
   * @param code {@code EXPIRED} or {@code CODE_EXPIRED}
   * @param message a human-readable description
   * @param expiresAt the absolute expiry, if known
   * @param idleExpiresAt the idle expiry, if known
   */
  record Expired(
      Code code, String message, Optional<Instant> expiresAt, Optional<Instant> idleExpiresAt)
      implements Refusal {}

  /**
   * A spent token was presented again.
   *
   * @param code {@code REUSED}
   * @param message a human-readable description
   * @param age time since it was rotated, if still known
   * @param generationGap generations between it and the newest token
   * @param sameDevice whether it came from the family's device, if both are known
   * @param sameIp whether it came from the address last seen, if both are known
   * @param revoked whether this revoked the family
   */
  record Reused(
      Code code,
      String message,
      Optional<Duration> age,
      long generationGap,
      Optional<Boolean> sameDevice,
      Optional<Boolean> sameIp,
      boolean revoked)
      implements Refusal {}

  /**
   * The record, family or session no longer has the version that the request expects.
   *
   * @param code {@code VERSION_MISMATCH}
   * @param message a human-readable description
   * @param currentVersion the stored version
   */
  record VersionMismatch(Code code, String message, long currentVersion) implements Refusal {}

  /**
   * The token is not the newest of its family.
   *
   * @param code {@code SPENT} or {@code INTEGRITY}
   * @param message a human-readable description
   * @param headGeneration the generation of the family's newest token
   */
  record NotNewest(Code code, String message, long headGeneration) implements Refusal {}

  /**
   * The call would exceed a limit.
   *
   * @param code {@code LIMIT_REACHED} or {@code CAP_REACHED}
   * @param message a human-readable description
   * @param limit the limit's name, or empty
   * @param max the limit's value
   */
  record LimitReached(Code code, String message, String limit, long max) implements Refusal {}

  /**
   * The record was already consumed.
   *
   * @param code {@code ALREADY} or {@code CODE_ALREADY}
   * @param message a human-readable description
   * @param at when it was consumed
   * @param familyId the family that was made from it, or empty if unknown
   */
  record Already(Code code, String message, Optional<Instant> at, String familyId)
      implements Refusal {}

  /**
   * There were too many failed attempts.
   *
   * @param code {@code ATTEMPTS_EXCEEDED}
   * @param message a human-readable description
   * @param retryAfter the delay before the next attempt
   */
  record AttemptsExceeded(Code code, String message, Duration retryAfter) implements Refusal {}

  /**
   * Another caller holds the lock.
   *
   * @param code {@code HELD}
   * @param message a human-readable description
   * @param holder the holder's name
   * @param remaining the time until the lease expires without a renewal
   */
  record Held(Code code, String message, String holder, Duration remaining) implements Refusal {}

  /**
   * A refusal without further details.
   *
   * @param code the machine-readable reason
   * @param message a human-readable description
   */
  record Other(Code code, String message) implements Refusal {}
}
