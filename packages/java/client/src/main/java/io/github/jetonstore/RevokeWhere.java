package io.github.jetonstore;

import java.time.Instant;
import java.util.HexFormat;
import java.util.Map;

/** What to revoke. All given criteria must match, and one must be given. None may be empty. */
public final class RevokeWhere extends Request<RevokeWhere> {

  /** Matches nothing yet: name a criterion. */
  public RevokeWhere() {}

  /** Everything of the tenant. */
  public static RevokeWhere wholeTenant() {
    return new RevokeWhere().with("wholeTenant", true);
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

  /** Attributes with exactly these values. */
  public RevokeWhere attributes(Map<String, String> attributes) {
    if (attributes == null || attributes.isEmpty()) {
      throw new IllegalArgumentException("attributes is empty, and would match all users");
    }
    return with("attributes", attributes);
  }

  /** Only what was created before. */
  public RevokeWhere createdBefore(Instant instant) {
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
}
