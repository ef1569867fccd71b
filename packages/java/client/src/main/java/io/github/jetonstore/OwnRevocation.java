package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;

/**
 * A revocation that this client has made, as {@link Revocations#addListener} reports it.
 *
 * @param position the position of the revocation
 * @param criteria the criteria by their names in the HTTP API, such as {@code subject} and {@code
 *     ip}. Empty for a logout of all users, or a revocation of the whole tenant
 */
public record OwnRevocation(long position, Map<String, Object> criteria) {
  private static final Set<String> CRITERIA =
      Set.of(
          "subject",
          "client",
          "device",
          "session",
          "grant",
          "ip",
          "region",
          "attributes",
          "createdBeforeUnixMs");

  static OwnRevocation of(long position, JsonObject request) {
    Map<String, Object> criteria = new HashMap<>(request.members());
    criteria.keySet().retainAll(CRITERIA);
    return new OwnRevocation(position, Map.copyOf(criteria));
  }
}
