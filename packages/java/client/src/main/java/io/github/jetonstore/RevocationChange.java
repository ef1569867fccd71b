package io.github.jetonstore;

import java.util.List;

/** A single revocation, suspension or resumption. */
public sealed interface RevocationChange {
  /**
   * A family was revoked.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @param cause the cause of the revocation or suspension
   */
  record FamilyRevoked(String familyId, RevocationCause cause) implements RevocationChange {}

  /**
   * A session ended.
   *
   * @param session the session's id ({@code sid})
   */
  record SessionEnded(String session) implements RevocationChange {}

  /**
   * A revocation of all tokens that were issued before it and that match every field below. An
   * empty field matches any value.
   *
   * @param subject the user's id ({@code sub})
   * @param client the OAuth client's id
   * @param device the device's id
   * @param session the session's id ({@code sid})
   * @param exceptFamilyIds the families that stay active
   * @param exceptSessions the sessions that stay active
   */
  record Cutoff(
      String subject,
      String client,
      String device,
      String session,
      List<String> exceptFamilyIds,
      List<String> exceptSessions)
      implements RevocationChange {}

  /**
   * A user has to log in again: all older tokens are refused.
   *
   * @param subject the user's id ({@code sub})
   */
  record ReauthenticationRequired(String subject) implements RevocationChange {}

  /**
   * An access token was revoked.
   *
   * @param id the token's {@code jti}
   * @param client the OAuth client's id
   */
  record AccessTokenRevoked(String id, String client) implements RevocationChange {}

  /**
   * A suspension has begun.
   *
   * @param what the user, OAuth client, family or tenant that the suspension applies to
   */
  record Suspended(Suspendable what) implements RevocationChange {}

  /**
   * A suspension was lifted.
   *
   * @param what the user, OAuth client, family or tenant that the suspension applies to
   */
  record Resumed(Suspendable what) implements RevocationChange {}

  /** A kind of change that was added in a later release. It may affect any token. */
  record Unrecognized() implements RevocationChange {}
}
