package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.HexFormat;
import java.util.Map;

/** What to revoke. All given criteria must match, and one must be given. None may be empty. */
public final class RevokeWhere extends Request<RevokeWhere> {
  /** What a strict tenant rejects in this request, or null. */
  private String mistake;

  /** Matches nothing yet: name a criterion. */
  public RevokeWhere() {}

  /**
   * Everything of the tenant.
   *
   * @deprecated At the end of a chain, it discards the criteria. Use {@link
   *     Revocations#wholeTenant}.
   */
  @Deprecated
  public static RevokeWhere wholeTenant() {
    RevokeWhere all = Revocations.wholeTenant();
    all.mistake = "RevokeWhere.wholeTenant discards the criteria: use Revocations.wholeTenant";
    return all;
  }

  /** A user. */
  public RevokeWhere subject(String subject) {
    return withCriterion("subject", subject);
  }

  /** A client. */
  public RevokeWhere client(String client) {
    return withCriterion("client", client);
  }

  /** A device. */
  public RevokeWhere device(String device) {
    return withCriterion("device", device);
  }

  /** A session, and what is bound to it. */
  public RevokeWhere session(String session) {
    return withCriterion("session", session);
  }

  /** A grant: everything that was made from one consent. It goes with no other criterion. */
  public RevokeWhere grant(String grant) {
    return withCriterion("grant", grant);
  }

  /** An address, or a range such as {@code 10.0.0.0/8}. */
  public RevokeWhere ip(String ip) {
    return withCriterion("ip", ip);
  }

  /** The attribute {@code region}. */
  public RevokeWhere region(String region) {
    return withCriterion("region", region);
  }

  /** Attributes with exactly these values, in addition to those of earlier calls. */
  public RevokeWhere attributes(Map<String, String> attributes) {
    if (attributes == null || attributes.isEmpty()) {
      throw new IllegalArgumentException("attributes is empty, and would match all users");
    }
    Map<String, String> all = json().map("attributes");
    attributes.forEach((name, value) -> noteChange("attributes", all.put(name, value), value));
    return with("attributes", all);
  }

  /** Only what was created before. */
  public RevokeWhere createdBefore(Instant instant) {
    if (instant != null && instant.toEpochMilli() < Scope.UNIX_MS_MIN) {
      mistake = "createdBefore is before 2001, and would match nothing: check its unit";
    }
    return with("createdBeforeUnixMs", instant);
  }

  /** A family that stays active. At most 16 exceptions in all. */
  public RevokeWhere exceptFamily(String familyId) {
    return withItem("exceptFamilyIds", HexFormat.of().parseHex(familyId));
  }

  /** A session that stays active, with everything that is bound to it. */
  public RevokeWhere exceptSession(String session) {
    return withItem("exceptSessions", session);
  }

  /** The reason, which later refusals contain. */
  public RevokeWhere reason(String reason) {
    return with("reason", reason);
  }

  @Override
  RevokeWhere with(String name, Object value) {
    Object before = json().members().get(name);
    noteChange(name, before, json().put(name, value).members().get(name));
    return this;
  }

  /** Lists and maps only grow, and the reason is no criterion. */
  private void noteChange(String name, Object before, Object after) {
    if (before instanceof String && !before.equals(after) && !name.equals("reason")) {
      mistake = name + " has two values, and only the last counts: make a request for each";
    }
  }

  /** A copy of the request, checked for the mistakes that would leave tokens active. */
  JsonObject checked(Scope scope) {
    if (mistake != null) {
      scope.throwIfStrict(mistake, new IllegalArgumentException(mistake));
    }
    return json().copy();
  }
}
