package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.HexFormat;
import java.util.Map;

/** The criteria of a revocation. At least one is required, and all must match. */
public final class RevokeWhere extends Request<RevokeWhere> {
  /** The error that a strict tenant reports for this request, or null. */
  private String validationError;

  /** Creates a request without criteria. Add at least one before you use it. */
  public RevokeWhere() {}

  /**
   * {@return a request that revokes all of the tenant's data}
   *
   * @deprecated If called at the end of a builder chain, this static method discards all criteria
   *     set before. Use {@link Revocations#wholeTenant}.
   */
  @Deprecated
  public static RevokeWhere wholeTenant() {
    RevokeWhere all = Revocations.wholeTenant();
    all.validationError =
        "RevokeWhere.wholeTenant discards the criteria: use Revocations.wholeTenant";
    return all;
  }

  /**
   * Restricts the revocation to a user.
   *
   * @param subject the user's id ({@code sub})
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere subject(String subject) {
    return withCriterion("subject", subject);
  }

  /**
   * Restricts the revocation to an OAuth client.
   *
   * @param client the OAuth client's id
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere client(String client) {
    return withCriterion("client", client);
  }

  /**
   * Restricts the revocation to a device.
   *
   * @param device the device's id
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere device(String device) {
    return withCriterion("device", device);
  }

  /**
   * Restricts the revocation to a session and everything bound to it.
   *
   * @param session the session's id ({@code sid})
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere session(String session) {
    return withCriterion("session", session);
  }

  /**
   * Selects everything derived from one grant. It can't be combined with other criteria.
   *
   * @param grant the grant's id
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere grant(String grant) {
    return withCriterion("grant", grant);
  }

  /**
   * Restricts the revocation to an IP address or range.
   *
   * @param ip an address, or a range such as {@code 10.0.0.0/8}
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere ip(String ip) {
    return withCriterion("ip", ip);
  }

  /**
   * Restricts the revocation to a region.
   *
   * @param region the value of the attribute {@code region}
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere region(String region) {
    return withCriterion("region", region);
  }

  /**
   * Restricts the revocation to items with the given attribute values. Repeated calls accumulate.
   *
   * @param attributes the application-defined names and values
   * @return this object, for chaining
   * @throws IllegalArgumentException if the argument is null or empty
   */
  public RevokeWhere attributes(Map<String, String> attributes) {
    if (attributes == null || attributes.isEmpty()) {
      throw new IllegalArgumentException("attributes is empty, and would match all users");
    }
    Map<String, String> all = json().map("attributes");
    attributes.forEach((name, value) -> detectOverwrite("attributes", all.put(name, value), value));
    return with("attributes", all);
  }

  /**
   * Restricts the revocation to items created before a time.
   *
   * @param instant the upper bound of the creation time
   * @return this object, for chaining
   */
  public RevokeWhere createdBefore(Instant instant) {
    if (instant != null && instant.toEpochMilli() < Scope.UNIX_MS_MIN) {
      validationError = "createdBefore is before 2001, and would match nothing: check its unit";
    }
    return with("createdBeforeUnixMs", instant);
  }

  /**
   * Exempts a family. A request may have up to 16 exemptions in total.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @return this object, for chaining
   * @throws IllegalArgumentException if the id is not hexadecimal
   */
  public RevokeWhere exceptFamily(String familyId) {
    return withItem("exceptFamilyIds", HexFormat.of().parseHex(familyId));
  }

  /**
   * Exempts a session and everything bound to it.
   *
   * @param session the session's id ({@code sid})
   * @return this object, for chaining
   */
  public RevokeWhere exceptSession(String session) {
    return withItem("exceptSessions", session);
  }

  /**
   * Records the reason for the revocation.
   *
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   * @return this object, for chaining
   */
  public RevokeWhere reason(String reason) {
    return with("reason", reason);
  }

  @Override
  RevokeWhere with(String name, Object value) {
    Object before = json().members().get(name);
    detectOverwrite(name, before, json().put(name, value).members().get(name));
    return this;
  }

  /**
   * Records a validation error if a criterion is set to a second value. Adding to a list or map,
   * and changing the reason, are allowed.
   */
  private void detectOverwrite(String name, Object before, Object after) {
    if (before instanceof String && !before.equals(after) && !name.equals("reason")) {
      validationError = name + " has two values, and only the last counts: make a request for each";
    }
  }

  /**
   * Returns a copy of the request. First checks it for mistakes that would leave tokens active,
   * such as two different values for one criterion.
   */
  JsonObject checked(Scope scope) {
    if (validationError != null) {
      scope.throwIfStrict(validationError, new IllegalArgumentException(validationError));
    }
    return json().copy();
  }
}
