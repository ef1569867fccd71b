package io.github.jetonstore;

/** What a suspension blocks: a user, an OAuth client, a family or the whole tenant. */
public sealed interface Suspendable {
  /**
   * Everything that belongs to a user.
   *
   * @param subject the user's id ({@code sub})
   */
  record Subject(String subject) implements Suspendable {}

  /**
   * Everything that was issued to a client.
   *
   * @param client the OAuth client's id
   */
  record Client(String client) implements Suspendable {}

  /**
   * One family.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   */
  record OneFamily(String familyId) implements Suspendable {}

  /** Everything that belongs to the tenant. */
  record WholeTenant() implements Suspendable {}
}
