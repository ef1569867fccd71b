package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/**
 * A condition of a {@link Transaction}. Conditions can't refer to record kinds that limit failed
 * lookups.
 */
public final class When {
  final JsonObject json;

  private When(String condition, Object operand) {
    json = new JsonObject().put(condition, operand);
  }

  /**
   * {@return the condition that a record exists with the given version} A record that was deleted
   * and recreated counts its versions from 1 again, so it can also satisfy the condition. To rule
   * that out, use {@link RecordChange#ifCreated} in a step.
   *
   * @param key the record's kind and key
   * @param version the version as it was read, for conditional updates
   */
  public static When recordVersion(RecordKey key, long version) {
    return new When("recordVersion", key.json("key").put("version", version));
  }

  /**
   * {@return the condition that a record exists, even if it was consumed}
   *
   * @param key the record's kind and key
   */
  public static When recordExists(RecordKey key) {
    return new When("recordExists", key.json("key"));
  }

  /**
   * {@return the condition that a read doesn't find the record}
   *
   * @param key the record's kind and key
   */
  public static When recordAbsent(RecordKey key) {
    return new When("recordAbsent", key.json("key"));
  }

  /**
   * {@return the condition that a family is active}
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @throws IllegalArgumentException if the id is not hexadecimal
   */
  public static When familyActive(String familyId) {
    return new When("familyAlive", JsonObject.bytesOfHex("familyId", familyId));
  }

  /**
   * {@return the condition that a lease is still held}
   *
   * @param lease the lease that guards the transaction
   */
  public static When held(Lease lease) {
    JsonObject grant = new JsonObject().put("lock", lease.lock()).put("fence", lease.fence());
    return new When("lockHeld", grant);
  }
}
