package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;

/** What to revoke. All given criteria must match, and one must be given. None may be empty. */
public final class RevokeWhere {
  private final JsonObject json = new JsonObject();
  private final List<byte[]> exceptFamilies = new ArrayList<>();
  private final List<String> exceptSessions = new ArrayList<>();

  /** Matches nothing yet: name a criterion. */
  public RevokeWhere() {}

  /** Everything of the tenant. */
  public static RevokeWhere wholeTenant() {
    RevokeWhere all = new RevokeWhere();
    all.json.put("wholeTenant", true);
    return all;
  }

  /** A user. */
  public RevokeWhere subject(String subject) {
    return where("subject", subject);
  }

  /** A client. */
  public RevokeWhere client(String client) {
    return where("client", client);
  }

  /** A device. */
  public RevokeWhere device(String device) {
    return where("device", device);
  }

  /** A session, and what is bound to it. */
  public RevokeWhere session(String session) {
    return where("session", session);
  }

  /** A grant: everything that was made from one consent. It goes with no other criterion. */
  public RevokeWhere grant(String grant) {
    return where("grant", grant);
  }

  /** An address, or a range such as {@code 10.0.0.0/8}. */
  public RevokeWhere ip(String ip) {
    return where("ip", ip);
  }

  /** The attribute {@code region}. */
  public RevokeWhere region(String region) {
    return where("region", region);
  }

  /** Attributes with exactly these values. */
  public RevokeWhere attributes(Map<String, String> attributes) {
    if (attributes == null || attributes.isEmpty()) {
      throw new IllegalArgumentException("attributes is empty, and would match all users");
    }
    json.put("attributes", attributes);
    return this;
  }

  /** Only what was created before. */
  public RevokeWhere createdBefore(Instant instant) {
    json.put("createdBeforeUnixMs", instant);
    return this;
  }

  /** A family that stays active. At most 16 exceptions in all. */
  public RevokeWhere exceptFamily(String familyId) {
    exceptFamilies.add(HexFormat.of().parseHex(familyId));
    return this;
  }

  /** A session that stays active, with everything that is bound to it. */
  public RevokeWhere exceptSession(String session) {
    exceptSessions.add(session);
    return this;
  }

  /** The reason, which later refusals contain. */
  public RevokeWhere reason(String reason) {
    json.put("reason", reason);
    return this;
  }

  private RevokeWhere where(String name, String value) {
    json.putCriterion(name, value);
    return this;
  }

  JsonObject json() {
    return json.copy().put("exceptFamilyIds", exceptFamilies).put("exceptSessions", exceptSessions);
  }
}
