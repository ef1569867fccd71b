package io.github.jetonstore;

import java.time.Duration;
import java.util.Map;

/** A change to a family, if it is still at the version that was read. What isn't named stays. */
public final class FamilyChange extends Request<FamilyChange> {

  /** The family, and its version as it was read. */
  public FamilyChange(String familyId, long version) {
    withHex("familyId", familyId).with("version", version);
  }

  /** New attributes, in place of all old ones. */
  public FamilyChange attributes(Map<String, String> attributes) {
    return withMember("attributes", "values", attributes);
  }

  /** New data of your own. */
  public FamilyChange payload(byte[] payload) {
    return with("payload", payload);
  }

  /** A new grace. */
  public FamilyChange grace(Duration grace) {
    return with("graceMs", grace);
  }

  /** Grace of the direct predecessor lasts until its successor is first used. */
  public FamilyChange graceUntilUsed() {
    return with("graceUntilUsed", true);
  }
}
