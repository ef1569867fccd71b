package io.github.jetonstore;

import java.util.Map;

/**
 * Selects families. All given criteria must match, and one of the first five must be given. None
 * may be empty.
 */
public final class FamilyFilter extends Request<FamilyFilter> {

  /** Matches nothing yet: name a criterion. */
  public FamilyFilter() {}

  /** The user. */
  public FamilyFilter subject(String subject) {
    return withCriterion("subject", subject);
  }

  /** The client. */
  public FamilyFilter client(String client) {
    return withCriterion("client", client);
  }

  /** The device. */
  public FamilyFilter device(String device) {
    return withCriterion("device", device);
  }

  /** The session. */
  public FamilyFilter session(String session) {
    return withCriterion("session", session);
  }

  /** The grant. */
  public FamilyFilter grant(String grant) {
    return withCriterion("grant", grant);
  }

  /** Attributes with exactly these values. */
  public FamilyFilter attributes(Map<String, String> attributes) {
    return with("attributes", attributes);
  }

  /** Also suspended families, and for 24 hours those that were revoked or have expired. */
  public FamilyFilter includeEnded() {
    return with("includeDead", true);
  }
}
