package io.github.jetonstore;

/** The cause of a revocation or suspension. */
public enum RevocationCause {
  /** The family was revoked by {@link Families#revoke}. */
  FAMILY,
  /** The family was revoked by {@link Tokens#revoke}. */
  TOKEN,
  /** The family was revoked because a spent token was presented again. */
  REUSE,
  /**
   * The cause is a call of {@link Revocations#revoke} that named its target by id, such as a user
   * or an OAuth client.
   */
  CUTOFF,
  /** The user must log in again, because of {@link Revocations#requireReauthentication}. */
  REAUTHENTICATION,
  /**
   * The family was revoked to make room for a newer family, because the user had reached a {@link
   * FamilyCap}.
   */
  EVICTED,
  /** The session has ended. */
  SESSION,
  /** The target is temporarily blocked by {@link Revocations#suspend}. */
  SUSPENSION,
  /** The access token was revoked by {@link AccessTokens#revoke}. */
  ACCESS_TOKEN,
  /** The code that the family was made from was presented again. */
  CODE_REPLAY,
  /**
   * The cause is a call of {@link Revocations#revoke} with criteria that need a scan, such as an IP
   * range or attribute values.
   */
  PREDICATE,
  /** A value that was added in a later release of the cluster. */
  UNRECOGNIZED
}
