package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/**
 * A limit on the number of active families. It also holds for concurrent logins.
 *
 * @param max the maximum, including the new family: 1 to 256
 * @param scope the families that count toward the limit
 * @param policy the action when the limit is exceeded
 */
public record FamilyCap(int max, Scope scope, Policy policy) {
  /** The families that count toward the limit. */
  public enum Scope {
    /** All of the user's families count toward the limit, whatever their OAuth client. */
    SUBJECT,
    /** Only the user's families for the same OAuth client count toward the limit. */
    SUBJECT_CLIENT
  }

  /** The action when a new family would exceed the limit. */
  public enum Policy {
    /** The oldest families are revoked. */
    EVICT_OLDEST,
    /** The new family is refused. */
    DENY
  }

  JsonObject json() {
    return new JsonObject()
        .put("max", max)
        .put("scope", "SCOPE_" + scope)
        .put("policy", "POLICY_" + policy);
  }
}
