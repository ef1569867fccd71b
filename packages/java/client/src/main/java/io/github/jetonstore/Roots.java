package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/**
 * The owners of a record. Once any owner is revoked or has ended, reads no longer find the record.
 * An empty string means no owner of that type.
 *
 * @param subject a user
 * @param client a client
 * @param session a session
 * @param device a device
 * @param familyId a family, in hexadecimal digits
 * @param grant a grant id, which need not be created first
 */
public record Roots(
    String subject, String client, String session, String device, String familyId, String grant) {
  /** No owners. Add some with the {@code with} methods. */
  public static final Roots NONE = new Roots("", "", "", "", "", "");

  /**
   * {@return a copy with the given user} An empty subject means no user, and logs a warning.
   *
   * @param subject the user's id ({@code sub})
   */
  public Roots withSubject(String subject) {
    if ("".equals(subject)) {
      Log.warnOnce("roots", "a root's subject is empty, so no user's logout ends this record");
    }
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /**
   * {@return a copy with the given OAuth client}
   *
   * @param client the OAuth client's id
   */
  public Roots withClient(String client) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /**
   * {@return a copy with the given session}
   *
   * @param session the session's id ({@code sid})
   */
  public Roots withSession(String session) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /**
   * {@return a copy with the given device}
   *
   * @param device the device's id
   */
  public Roots withDevice(String device) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /**
   * {@return a copy with the given family}
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   */
  public Roots withFamily(String familyId) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /**
   * {@return a copy with the given grant}
   *
   * @param grant the grant's id
   */
  public Roots withGrant(String grant) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  JsonObject json() {
    return new JsonObject()
        .put("subject", subject)
        .put("client", client)
        .put("session", session)
        .put("device", device)
        .putHex("familyId", familyId)
        .put("grant", grant);
  }

  static Roots of(JsonObject json) {
    return new Roots(
        json.text("subject"),
        json.text("client"),
        json.text("session"),
        json.text("device"),
        json.hex("familyId"),
        json.text("grant"));
  }
}
