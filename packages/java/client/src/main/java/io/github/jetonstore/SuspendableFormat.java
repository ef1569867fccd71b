package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;

/** Reads and writes what can be suspended. */
final class SuspendableFormat {
  private SuspendableFormat() {}

  static JsonObject write(Suspendable what) {
    JsonObject json = new JsonObject();
    if (what instanceof Suspendable.Subject one) {
      return json.put("subject", JsonObject.criterion("subject", one.subject()));
    } else if (what instanceof Suspendable.Client one) {
      return json.put("client", JsonObject.criterion("client", one.client()));
    } else if (what instanceof Suspendable.OneFamily one) {
      return json.putHex("familyId", one.familyId());
    }
    // Null must not stand for the whole tenant.
    JsonObject.given("what", what);
    return json.put("wholeTenant", true);
  }

  /** Null: something that this release doesn't know. */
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
