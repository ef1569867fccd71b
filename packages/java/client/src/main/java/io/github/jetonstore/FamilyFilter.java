package io.github.jetonstore;

import java.util.Map;

/**
 * Selects the families that match all given criteria. A filter needs at least a subject, client,
 * device, session or grant.
 */
public final class FamilyFilter extends Request<FamilyFilter> {

  /** Creates a filter without criteria. Add at least one before you use it. */
  public FamilyFilter() {}

  /**
   * Selects the families of a user.
   *
   * @param subject the user's id ({@code sub})
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public FamilyFilter subject(String subject) {
    return withCriterion("subject", subject);
  }

  /**
   * Selects the families of an OAuth client.
   *
   * @param client the OAuth client's id
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public FamilyFilter client(String client) {
    return withCriterion("client", client);
  }

  /**
   * Selects the families of a device.
   *
   * @param device the device's id
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public FamilyFilter device(String device) {
    return withCriterion("device", device);
  }

  /**
   * Selects the families that are bound to a session.
   *
   * @param session the session's id ({@code sid})
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public FamilyFilter session(String session) {
    return withCriterion("session", session);
  }

  /**
   * Selects the families of a grant.
   *
   * @param grant the grant's id
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public FamilyFilter grant(String grant) {
    return withCriterion("grant", grant);
  }

  /**
   * Selects the families whose attributes have the given values.
   *
   * @param attributes the application-defined names and values
   * @return this object, for chaining
   */
  public FamilyFilter attributes(Map<String, String> attributes) {
    return with("attributes", attributes);
  }

  /**
   * Includes suspended families, and families that were revoked or expired in the last 24 hours.
   *
   * @return this object, for chaining
   */
  public FamilyFilter includeEnded() {
    return with("includeDead", true);
  }
}
