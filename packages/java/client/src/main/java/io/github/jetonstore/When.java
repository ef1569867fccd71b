package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** A condition of a {@link Transaction}. Records of kinds that count misses can't have any. */
public final class When {
  final JsonObject json;

  private When(String condition, Object operand) {
    json = new JsonObject().put(condition, operand);
  }

  /**
   * A read returns the record, at this version. A record that was created again starts at version
   * 1, and matches too. To exclude it, use {@link RecordChange#ifCreated} in a step.
   */
  public static When recordVersion(RecordKey key, long version) {
    return new When("recordVersion", key.json("key").put("version", version));
  }

  /** A read returns the record, even if it was consumed. */
  public static When recordExists(RecordKey key) {
    return new When("recordExists", key.json("key"));
  }

  /** A read doesn't return the record. */
  public static When recordAbsent(RecordKey key) {
    return new When("recordAbsent", key.json("key"));
  }

  /** The family is active. */
  public static When familyActive(String familyId) {
    return new When("familyAlive", JsonObject.bytesOfHex("familyId", familyId));
  }

  /** The lease is still held: a holder that has lost it changes nothing. */
  public static When held(Lease lease) {
    JsonObject grant = new JsonObject().put("lock", lease.lock()).put("fence", lease.fence());
    return new When("lockHeld", grant);
  }
}
