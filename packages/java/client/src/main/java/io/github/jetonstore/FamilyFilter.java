package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.Map;

/**
 * Selects families. All given criteria must match, and one of the first five must be given. None
 * may be empty.
 */
public final class FamilyFilter {
  private final JsonObject json = new JsonObject();

  /** Matches nothing yet: name a criterion. */
  public FamilyFilter() {}

  /** The user. */
  public FamilyFilter subject(String subject) {
    json.putCriterion("subject", subject);
    return this;
  }

  /** The client. */
  public FamilyFilter client(String client) {
    json.putCriterion("client", client);
    return this;
  }

  /** The device. */
  public FamilyFilter device(String device) {
    json.putCriterion("device", device);
    return this;
  }

  /** The session. */
  public FamilyFilter session(String session) {
    json.putCriterion("session", session);
    return this;
  }

  /** The grant. */
  public FamilyFilter grant(String grant) {
    json.putCriterion("grant", grant);
    return this;
  }

  /** Attributes with exactly these values. */
  public FamilyFilter attributes(Map<String, String> attributes) {
    json.put("attributes", attributes);
    return this;
  }

  /** Also suspended families, and for 24 hours those that were revoked or have expired. */
  public FamilyFilter includeEnded() {
    json.put("includeDead", true);
    return this;
  }

  JsonObject json() {
    return json;
  }
}
