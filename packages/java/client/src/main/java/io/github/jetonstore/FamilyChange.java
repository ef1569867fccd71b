package io.github.jetonstore;

import java.time.Duration;
import java.util.Map;

/**
 * An update that applies only if the family still has the expected version. Fields that you don't
 * set keep their values.
 */
public final class FamilyChange extends Request<FamilyChange> {

  /**
   * Creates an empty update of a family.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @param version the expected version
   * @throws IllegalArgumentException if the id is not hexadecimal
   */
  public FamilyChange(String familyId, long version) {
    withHex("familyId", familyId).with("version", version);
  }

  /**
   * Replaces all attributes.
   *
   * @param attributes the application-defined names and values
   * @return this object, for chaining
   */
  public FamilyChange attributes(Map<String, String> attributes) {
    return withMember("attributes", "values", attributes);
  }

  /**
   * Replaces the payload.
   *
   * @param payload the application's data, at most 64 KiB
   * @return this object, for chaining
   */
  public FamilyChange payload(byte[] payload) {
    return with("payload", payload);
  }

  /**
   * Sets the family's grace period to a fixed duration. If the family had the option {@link
   * #graceUntilUsed}, it loses that option, unless this update sets the option again.
   *
   * @param grace how long a spent token can still be exchanged for its successor
   * @return this object, for chaining
   */
  public FamilyChange grace(Duration grace) {
    return with("graceMs", grace);
  }

  /**
   * Extends the grace of the latest spent token until its successor is first used. Unless the
   * update also sets {@link #grace}, the grace period becomes 30 s.
   *
   * @return this object, for chaining
   */
  public FamilyChange graceUntilUsed() {
    return with("graceUntilUsed", true);
  }
}
