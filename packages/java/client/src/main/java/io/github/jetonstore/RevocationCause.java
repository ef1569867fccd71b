package io.github.jetonstore;

/** The cause of a revocation or suspension. */
public enum RevocationCause {
  /** The family was revoked by {@link Families#revoke}. */
  FAMILY,
  /** The family was revoked by {@link Tokens#revoke}. */
  TOKEN,
  /** The family was revoked because a spent token was presented again. */
  REUSE,
  /** A call of {@link Revocations#revoke} matched by exact keys. */
  CUTOFF,
  /** The user must log in again, because of {@link Revocations#requireReauthentication}. */
  REAUTHENTICATION,
  /** A newer family evicted the family under a {@link FamilyCap}. */
  EVICTED,
  /** The session has ended. */
  SESSION,
  /** The target is temporarily blocked by {@link Revocations#suspend}. */
  SUSPENSION,
  /** The access token was revoked by {@link AccessTokens#revoke}. */
  ACCESS_TOKEN,
  /** The code that the family was made from was presented again. */
  CODE_REPLAY,
  /** A call of {@link Revocations#revoke} matched by criteria other than exact keys. */
  PREDICATE,
  /** A value that was added in a later release of the cluster. */
  UNRECOGNIZED
}
