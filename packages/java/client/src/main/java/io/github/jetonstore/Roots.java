package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/**
 * What a record belongs to. Once one of them is revoked or has ended, the record reads as gone.
 * Empty texts: nothing.
 *
 * @param subject a user
 * @param client a client
 * @param session a session
 * @param device a device
 * @param familyId a family, in hexadecimal digits
 * @param grant a grant: a name that needs no creation
 */
public record Roots(
    String subject, String client, String session, String device, String familyId, String grant) {
  /** Nothing: name some with the other methods. */
  public static final Roots NONE = new Roots("", "", "", "", "", "");

  /** With this user. An empty subject names no user, and logs a warning. */
  public Roots withSubject(String subject) {
    if ("".equals(subject)) {
      Log.warnOnce("roots", "a root's subject is empty, so no user's logout ends this record");
    }
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /** With this client. */
  public Roots withClient(String client) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /** With this session. */
  public Roots withSession(String session) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /** With this device. */
  public Roots withDevice(String device) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /** With this family. */
  public Roots withFamily(String familyId) {
    return new Roots(subject, client, session, device, familyId, grant);
  }

  /** With this grant. */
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
