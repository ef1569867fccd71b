package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.List;
import java.util.Set;

/**
 * The optional request fields that release 0.4.0 has added. A write is still correct without them.
 * Older nodes ignore these fields in protobuf, but reject them in JSON, which this client uses.
 * After such a rejection, the client resends the write without the fields.
 */
final class AdvisoryFields {
  private static final Set<String> NAMES = Set.of("login", "reusedFrom", "undelivered");
  private static final List<String> TRANSACTION_BRANCHES = List.of("then", "otherwise");

  private AdvisoryFields() {}

  /** Returns whether a node has rejected a request because of one of these fields. */
  static boolean caused(JetonException failure) {
    return NAMES.stream().anyMatch(failure::isAboutUnknownField);
  }

  /** Returns a copy of a request or a transaction without these fields. */
  static JsonObject removeFrom(JsonObject request) {
    JsonObject copy = new JsonObject();
    for (String name : request.members().keySet()) {
      if (TRANSACTION_BRANCHES.contains(name)) {
        copy.put(name, request.objects(name).stream().map(AdvisoryFields::removeFromStep).toList());
      } else if (!NAMES.contains(name)) {
        copy.put(name, request.members().get(name));
      }
    }
    return copy;
  }

  private static JsonObject removeFromStep(JsonObject step) {
    String operation = step.members().keySet().iterator().next();
    return new JsonObject().put(operation, removeFrom(step.object(operation)));
  }
}
