package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** Converts a {@link Suspendable} to and from JSON. */
final class SuspendableFormat {
  private SuspendableFormat() {}

  static JsonObject write(Suspendable target) {
    JsonObject json = new JsonObject();
    if (target instanceof Suspendable.Subject variant) {
      return json.put("subject", JsonObject.criterion("subject", variant.subject()));
    } else if (target instanceof Suspendable.Client variant) {
      return json.put("client", JsonObject.criterion("client", variant.client()));
    } else if (target instanceof Suspendable.OneFamily variant) {
      return json.putHex("familyId", variant.familyId());
    }

    // Reject null, which would otherwise select the whole tenant.
    JsonObject.requireNonNull("what", target);
    return json.put("wholeTenant", true);
  }

  /** Decodes a target. Returns null if this release doesn't know its type. */
  static Suspendable read(JsonObject json) {
    if (json.has("subject")) {
      return new Suspendable.Subject(json.text("subject"));
    }
    if (json.has("client")) {
      return new Suspendable.Client(json.text("client"));
    }
    if (json.has("familyId")) {
      return new Suspendable.OneFamily(json.hex("familyId"));
    }
    return json.flag("wholeTenant") ? new Suspendable.WholeTenant() : null;
  }
}
